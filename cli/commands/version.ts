/**
 * `weave version` prints the version of the running router, or the installed version if none is
 * running.
 */
import { ApiResponseError, RouterUnreachableError } from '../../api/transport.js';
import { type Command, printResult } from '../command-interface.js';
import { EXIT_CODES } from '../exit.js';
import { expectNoArgs } from '../parse-args.js';

export const version: Command = {
  name: 'version',
  summary: 'show the version of the router',
  usage: ['version'],
  async run(args, context) {
    expectNoArgs(args);
    const text = await context.router.renderReport('{{ .Version }}').catch((error: unknown) => {
      if (error instanceof RouterUnreachableError || error instanceof ApiResponseError) {
        return context.host.version;
      }
      throw error;
    });
    printResult(context, `weave ${text}\n`, { version: text });
    return EXIT_CODES.ok;
  },
};
