/** The IPAM commands: `weave ipam check`, `weave prime` and `weave rmpeer`. */

import type { TextChangeReply } from '../../lib/api/router-client.ts';
import { WorkloadEndpoints } from '../../lib/api/workload-endpoints.ts';
import { formatProblem } from '../../lib/core/problem.ts';
import { flag, list } from '../argument-types.ts';
import { awaitAddressAllocation } from '../await-address-allocation.ts';
import {
  CliCommandError,
  defineChangeCommand,
  defineCommand,
  joinLines,
  printResult,
  toFailureOrRethrow,
} from '../command-interface.ts';

const OWNS_NOTHING =
  "owns no addresses, so there is nothing to do; 'weave status ipam' lists the owners";
const NO_PROBLEMS = 'No pending requests, no problems found.';

const check = defineCommand({
  command: 'check',
  describe: 'show pending address requests and IPAM problems',
  async handler({ context }) {
    const { problems } = await context.router.call(WorkloadEndpoints.ipamCheck, {});
    const sentences = problems.length === 0 ? [NO_PROBLEMS] : problems.map(formatProblem);
    printResult(context, joinLines(sentences), { problems });
  },
});

export const ipam = defineCommand({
  command: 'ipam',
  describe: check.describe,
  subcommands: [check],
  builder: (yargs) => yargs.demandCommand(1, "expected 'ipam check'"),
  handler: () => {},
});

export const prime = defineChangeCommand({
  command: 'prime',
  describe: 'wait until IPAM is ready to allocate IP addresses',
  resultFields: [],
  async handler({ context }) {
    const changed = await awaitAddressAllocation(context, context.router.waitForAllocator());
    return { changed, text: '', fields: {} };
  },
});

export const rmpeer = defineChangeCommand({
  command: 'rmpeer <PEER..>',
  describe: 'reclaim the IP addresses of peers that have permanently left the network',
  builder: (yargs) =>
    yargs
      .positional('PEER', list('peer name or nickname'))
      .option(
        'force',
        flag(
          'proceed even if this host cannot confirm that the peer is down; use only as a last resort',
        ),
      ),
  resultFields: [],
  async handler({ context, PEER: peers, force = false }) {
    const replies: TextChangeReply[] = [];
    const failures = new Set<string>();
    for (const peer of peers) {
      try {
        const reply = await context.router.removePeer(peer, { force });
        if (reply.text.startsWith('0 IPs')) failures.add(`${peer} ${OWNS_NOTHING}`);
        else replies.push(reply);
      } catch (error) {
        const failure = toFailureOrRethrow(error);
        failures.add(failure.message.trimEnd());
      }
    }
    const text = replies.map((reply) => reply.text).join('');
    if (failures.size === 0)
      return { changed: replies.some(({ changed }) => changed), text, fields: {} };
    if (!context.isJsonOutput) context.stdout(text);
    throw new CliCommandError([...failures].join('\n'));
  },
});
