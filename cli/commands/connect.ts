/** `weave connect` and `weave forget` edit the list of peers that this router dials. */
import { type Command, printResult } from '../command-interface.js';
import { CommandUsageError, EXIT_CODES } from '../exit.js';
import { parseCommandArgs } from '../parse-args.js';

const PEER_HELP = ['PEER', 'HOST[:PORT]'] as const;

export const connect: Command = {
  name: 'connect',
  summary: 'connect to additional peers',
  usage: ['connect [--replace] [PEER...]'],
  options: [PEER_HELP, ['--replace', 'replace the current list of peers']],
  async run(args, context) {
    const { positionals: peers, switches } = await parseCommandArgs(args, {
      switches: ['replace'],
    });
    const replace = switches.has('replace');
    // At least one peer is required, unless `--replace` is given. `--replace` without any peers
    // clears the peer list.
    if (peers.length === 0 && !replace) throw new CommandUsageError('expected a peer');
    await context.router.connect(peers, { replace });
    printResult(context, '', { connect: peers, replace });
    return EXIT_CODES.ok;
  },
};

export const forget: Command = {
  name: 'forget',
  summary: 'stop dialling peers; existing connections stay open',
  usage: ['forget PEER...'],
  options: [
    [
      'PEER',
      "the peer address, as given to 'weave launch' or 'weave connect', or as shown by 'weave status connections'",
    ],
  ],
  async run(args, context) {
    const { positionals: peers } = await parseCommandArgs(args);
    if (peers.length === 0) throw new CommandUsageError('expected a peer');
    const unknown = await context.router.forget(peers);
    if (unknown !== '') {
      context.note(`Note: ${unknown.trimEnd()}; 'weave status targets' lists the names to use`);
    }
    printResult(context, '', { forget: peers });
    return EXIT_CODES.ok;
  },
};
