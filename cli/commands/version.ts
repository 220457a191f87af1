/**
 * `weave version` prints the version of the running router, or the installed version if none is
 * running.
 */
import { ApiResponseError, RouterUnreachableError } from '../../lib/api/transport.js';
import { defineCommand, printResult } from '../command-interface.js';

export const version = defineCommand({
  command: 'version',
  describe: 'show the version of the router',
  async handler({ context }) {
    const text = await context.router.renderReport('{{ .Version }}').catch((error: unknown) => {
      if (error instanceof RouterUnreachableError || error instanceof ApiResponseError) {
        return context.host.version;
      }
      throw error;
    });
    printResult(context, `weave ${text}\n`, { version: text });
  },
});
