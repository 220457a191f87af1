/** The IPAM commands: `weave ipam check`, `weave prime` and `weave rmpeer`. */

import { WorkloadEndpoints } from '../../api/workloads.js';
import { formatProblem } from '../../core/problem.js';
import { type Command, printResult } from '../command-interface.js';
import { CliCommandError, CommandUsageError, EXIT_CODES, toCliCommandError } from '../exit.js';
import { expectNoArgs, parseCommandArgs } from '../parse-args.js';
import { awaitAddressAllocation } from '../wait-for-address.js';

const OWNS_NOTHING =
  "owns no addresses, so there is nothing to do; 'weave status ipam' lists the owners";
const NO_PROBLEMS = 'No pending requests, no problems found.';

export const ipam: Command = {
  name: 'ipam',
  summary: 'show pending address requests and IPAM problems',
  usage: ['ipam check'],
  async run(args, context) {
    if (args.length !== 1 || args[0] !== 'check')
      throw new CommandUsageError("expected 'ipam check'");
    const { problems } = await context.router.call(WorkloadEndpoints.ipamCheck, {});
    const sentences = problems.length === 0 ? [NO_PROBLEMS] : problems.map(formatProblem);
    printResult(context, sentences.map((sentence) => `${sentence}\n`).join(''), { problems });
    return EXIT_CODES.ok;
  },
};

export const prime: Command = {
  name: 'prime',
  summary: 'wait until IPAM is ready to allocate IP addresses',
  usage: ['prime'],
  async run(args, context) {
    expectNoArgs(args);
    await awaitAddressAllocation(context, context.router.waitForAllocator());
    printResult(context, '', { ready: true });
    return EXIT_CODES.ok;
  },
};

export const rmpeer: Command = {
  name: 'rmpeer',
  summary: 'reclaim the IP addresses of peers that have permanently left the network',
  usage: ['rmpeer [--force] PEER...'],
  options: [
    ['PEER', 'peer name or nickname'],
    [
      '--force',
      'proceed even if this host cannot confirm that the peer is down; use only as a last resort',
    ],
  ],
  async run(args, context) {
    const { positionals: peers, switches } = await parseCommandArgs(args, { switches: ['force'] });
    if (peers.length === 0) throw new CommandUsageError('expected a peer');
    const failures = new Set<string>();
    for (const peer of peers) {
      try {
        const text = await context.router.removePeer(peer, { force: switches.has('force') });
        if (text.startsWith('0 IPs')) failures.add(`${peer} ${OWNS_NOTHING}`);
        else printResult(context, text, { peer, answer: text.trimEnd() });
      } catch (error) {
        const failure = toCliCommandError(error);
        if (failure === null) throw error;
        failures.add(failure.message.trimEnd());
      }
    }
    if (failures.size === 0) return EXIT_CODES.ok;
    throw new CliCommandError(EXIT_CODES.failed, [...failures].join('\n'));
  },
};
