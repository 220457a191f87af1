/**
 * `weave version` prints the version of the running router, or the installed version if none is
 * running.
 */
import { defineCommand, ignoreRouterError, printResult } from '../command-interface.ts';

export const version = defineCommand({
  command: 'version',
  describe: 'show the version of the router',
  async handler({ context }) {
    const running = await context.router.renderReport('{{ .Version }}').catch(ignoreRouterError);
    const text = running ?? context.host.version;
    printResult(context, `weave ${text}\n`, { version: text });
  },
});
