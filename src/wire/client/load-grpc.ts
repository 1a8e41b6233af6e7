// The SDK imports this before anything else that uses grpc-js. The order of the lines matters.
// oxlint-disable-next-line import/no-unassigned-import -- loading it is the purpose
import '../../io/node-globals.cjs';
import { takeRequireBack } from './lend-require.js';
// oxlint-disable-next-line import/no-unassigned-import -- loading it is the purpose
import '@grpc/grpc-js';

takeRequireBack();
