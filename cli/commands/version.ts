/**
 * `weave version` prints the version of the running router, or the installed version if none is
 * running.
 */
import { RequestRefused, Unreachable } from '../../api/transport.js';
import { type Command, printResult } from '../command-interface.js';
import { EXIT } from '../exit.js';
import { expectNoWords } from '../parse-words.js';

export const version: Command = {
  name: 'version',
  summary: 'show the version of the router',
  usage: ['version'],
  async run(args, context) {
    expectNoWords(args);
    const text = await context.router.renderReport('{{ .Version }}').catch((error: unknown) => {
      if (error instanceof Unreachable || error instanceof RequestRefused) {
        return context.host.version;
      }
      throw error;
    });
    printResult(context, `weave ${text}\n`, { version: text });
    return EXIT.ok;
  },
};
