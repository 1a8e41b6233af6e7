// The SDK imports this before anything else that uses grpc-js. The order of the lines matters.
import { takeRequireBack } from './lend-require.js';
import '@grpc/grpc-js';

takeRequireBack();
