/** `weave npc explain` and `weave status npc` show the Kubernetes network policies on this host. */
import { PolicyEndpoints } from '../../lib/api/network-policy-endpoints.ts';
import { optional, required } from '../argument-types.ts';
import {
  type CommandContext,
  defineCommand,
  joinLines,
  printResult,
} from '../command-interface.ts';

const explain = defineCommand({
  command: 'explain <FROM> <TO> [PORT]',
  describe: 'explain whether network policies allow a connection',
  builder: (yargs) =>
    yargs
      .positional(
        'FROM',
        required('a pod (NAMESPACE/NAME), a node, an address or another workload'),
      )
      .positional('TO', required("the destination, in the same forms, or a Service's address"))
      .positional('PORT', optional('PORT[/tcp|udp|sctp]')),
  async handler({ context, FROM: from, TO: to, PORT: port = '' }) {
    const reply = await context.router.call(PolicyEndpoints.explain, { from, to, port });
    printResult(context, joinLines(reply.lines), reply);
  },
});

export const npc = defineCommand({
  command: 'npc',
  describe: explain.describe,
  subcommands: [explain],
  builder: (yargs) => yargs.demandCommand(1, "expected 'npc explain FROM TO [PORT]'"),
  handler: () => {},
});

/** Prints the network policy status, as text or as JSON. */
export async function printPolicyStatus({
  router,
  isJsonOutput,
  stdout,
}: CommandContext): Promise<void> {
  if (isJsonOutput) stdout(`${JSON.stringify(await router.call(PolicyEndpoints.report, {}))}\n`);
  else stdout(await router.policyStatus());
}
