/** `weave connect` and `weave forget`: the peers that this router keeps trying to reach. */
import { type Command, printResult } from '../command-interface.js';
import { EXIT, UsageFailure } from '../exit.js';
import { parseWords } from '../parse-words.js';

const PEER_HELP = ['PEER', 'HOST[:PORT]'] as const;

export const connect: Command = {
  name: 'connect',
  summary: 'connect to more peers',
  usage: ['connect [--replace] [PEER...]'],
  options: [PEER_HELP, ['--replace', 'forget all peers given before']],
  async run(words, context) {
    const { positionals: peers, switches } = await parseWords(words, { switches: ['replace'] });
    const replace = switches.has('replace');
    // Without peers, --replace empties the list.
    if (peers.length === 0 && !replace) throw new UsageFailure('expected a peer');
    await context.router.connect(peers, { replace });
    printResult(context, '', { connect: peers, replace });
    return EXIT.ok;
  },
};

export const forget: Command = {
  name: 'forget',
  summary: 'stop connecting to peers; existing connections stay',
  usage: ['forget PEER...'],
  options: [
    ['PEER', "as given to launch or connect, or its address in 'weave status connections'"],
  ],
  async run(words, context) {
    const { positionals: peers } = await parseWords(words);
    if (peers.length === 0) throw new UsageFailure('expected a peer');
    const unknown = await context.router.forget(peers);
    if (unknown !== '') {
      context.note(`Note: ${unknown.trimEnd()}; 'weave status targets' lists the names to use`);
    }
    printResult(context, '', { forget: peers });
    return EXIT.ok;
  },
};
