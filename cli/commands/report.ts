/**
 * `weave report [-f TEMPLATE]` prints the router's complete state.
 * Source: spec/weave-net-2/cli.md 5, spec/weave-net-2/http-api.md 8.
 */

import { singleValue } from '../argument-types.ts';
import { defineCommand } from '../command-interface.ts';

export const report = defineCommand({
  command: 'report',
  describe: "print the router's complete state as JSON, or format it with a template",
  builder: (yargs) =>
    yargs.option('format', {
      ...singleValue(
        '-f',
        "TEMPLATE: a Go template, such as '{{.Router.Name}}' or '{{json .IPAM}}'",
      ),
      alias: 'f',
    }),
  async handler({ context, format: template }) {
    const { router } = context;
    context.stdout(
      template === undefined ? await router.reportText() : await router.renderReport(template),
    );
  },
});
