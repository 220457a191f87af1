/**
 * `weave env` and `weave config` pointed Docker clients at the API proxy of Weave Net 2. They now
 * only name its replacement, and are not listed in the help.
 */
import { defineCommand } from '../command-interface.js';
import { CliCommandError, EXIT_CODES } from '../exit-codes-and-errors.js';

export const REMOVED_PROXY_COMMANDS = ['env', 'config'].map((command) =>
  defineCommand({
    command,
    describe: 'removed with the Docker API proxy',
    builder: (yargs) => yargs.strict(false),
    handler() {
      throw new CliCommandError(
        EXIT_CODES.failed,
        `weave ${command}: the Docker API proxy was removed; use 'docker run --net=weave' or 'weave attach'`,
      );
    },
  }),
);
