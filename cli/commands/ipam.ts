/** The IPAM commands: `weave ipam check`, `weave prime` and `weave rmpeer`. */

import { WorkloadEndpoints } from '../../api/workload-endpoints.js';
import { formatProblem } from '../../core/problem.js';
import { flag, list } from '../argument-types.js';
import { awaitAddressAllocation } from '../await-address-allocation.js';
import { defineCommand, printResult } from '../command-interface.js';
import { CliCommandError, EXIT_CODES, toCliCommandError } from '../exit-codes-and-errors.js';

const OWNS_NOTHING =
  "owns no addresses, so there is nothing to do; 'weave status ipam' lists the owners";
const NO_PROBLEMS = 'No pending requests, no problems found.';

const check = defineCommand({
  command: 'check',
  describe: 'show pending address requests and IPAM problems',
  async handler({ context }) {
    const { problems } = await context.router.call(WorkloadEndpoints.ipamCheck, {});
    const sentences = problems.length === 0 ? [NO_PROBLEMS] : problems.map(formatProblem);
    printResult(context, sentences.map((sentence) => `${sentence}\n`).join(''), { problems });
  },
});

export const ipam = defineCommand({
  command: 'ipam',
  describe: check.describe,
  builder: (yargs) => yargs.command(check).demandCommand(1, "expected 'ipam check'"),
  handler: () => {},
});

export const prime = defineCommand({
  command: 'prime',
  describe: 'wait until IPAM is ready to allocate IP addresses',
  async handler({ context }) {
    await awaitAddressAllocation(context, context.router.waitForAllocator());
    printResult(context, '', { ready: true });
  },
});

export const rmpeer = defineCommand({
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
  async handler({ context, PEER: peers, force = false }) {
    const failures = new Set<string>();
    for (const peer of peers) {
      try {
        const text = await context.router.removePeer(peer, { force });
        if (text.startsWith('0 IPs')) failures.add(`${peer} ${OWNS_NOTHING}`);
        else printResult(context, text, { peer, answer: text.trimEnd() });
      } catch (error) {
        const failure = toCliCommandError(error);
        if (failure === null) throw error;
        failures.add(failure.message.trimEnd());
      }
    }
    if (failures.size === 0) return;
    throw new CliCommandError(EXIT_CODES.failed, [...failures].join('\n'));
  },
});
