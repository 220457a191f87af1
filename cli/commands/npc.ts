/** `weave npc explain` and `weave status npc` show the Kubernetes network policies on this host. */
import { PolicyEndpoints } from '../../api/policies.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { CommandUsageError, EXIT_CODES } from '../exit.js';
import { parseCommandArgs } from '../parse-args.js';

export const npc: Command = {
  name: 'npc',
  summary: 'explain whether network policies allow a connection',
  usage: ['npc explain FROM TO [PORT[/tcp|udp|sctp]]'],
  options: [['FROM, TO', 'a pod (NAMESPACE/NAME), an address or another workload']],
  async run(args, context) {
    const [verb, from, to, port = '', ...others] = (await parseCommandArgs(args)).positionals;
    if (verb !== 'explain' || from === undefined || to === undefined || others.length > 0) {
      throw new CommandUsageError("expected 'npc explain FROM TO [PORT]'");
    }
    const reply = await context.router.call(PolicyEndpoints.explain, { from, to, port });
    printResult(context, reply.lines.map((line) => `${line}\n`).join(''), reply);
    return EXIT_CODES.ok;
  },
};

/** Prints the network policy status, as text or as JSON. */
export async function printPolicyStatus({ router, json, stdout }: CommandContext): Promise<number> {
  if (json) stdout(`${JSON.stringify(await router.call(PolicyEndpoints.report, {}))}\n`);
  else stdout(await router.policyStatus());
  return EXIT_CODES.ok;
}
