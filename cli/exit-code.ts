// test/released reads the exit codes of every release at this path.
export { EXIT, exitCodeOf } from './failure.js';
