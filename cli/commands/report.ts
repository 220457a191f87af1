/**
 * `weave report [-f TEMPLATE]` prints the router's complete state.
 * Source: docs/reference/cli.md 5, docs/reference/http-api.md 8.
 */
import type { Command } from '../command-interface.js';
import { CommandUsageError, EXIT_CODES } from '../exit.js';
import { expectNoArgs, parseCommandArgs } from '../parse-args.js';

export const report: Command = {
  name: 'report',
  summary: "print the router's complete state as JSON, or format it with a template",
  usage: ['report [-f TEMPLATE]'],
  options: [['-f TEMPLATE', "a Go template, such as '{{.Router.Name}}' or '{{json .IPAM}}'"]],
  async run(args, context) {
    const { positionals, values } = await parseCommandArgs(args, { values: ['f', 'format'] });
    expectNoArgs(positionals);
    const [template, ...others] = [...(values.get('f') ?? []), ...(values.get('format') ?? [])];
    if (others.length > 0) throw new CommandUsageError('expected only one template');
    const { router } = context;
    context.stdout(
      template === undefined ? await router.reportText() : await router.renderReport(template),
    );
    return EXIT_CODES.ok;
  },
};
