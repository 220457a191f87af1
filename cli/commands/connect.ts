/** `weave connect` and `weave forget` edit the list of peers that this router dials. */

import { flag, list } from '../argument-types.js';
import { defineCommand, printResult } from '../command-interface.js';
import { CommandUsageError } from '../exit-codes-and-errors.js';

export const connect = defineCommand({
  command: 'connect [PEER..]',
  describe: 'connect to additional peers',
  builder: (yargs) =>
    yargs
      .positional('PEER', list('HOST[:PORT]'))
      .option('replace', flag('replace the current list of peers')),
  async handler({ context, PEER: peers, replace = false }) {
    // At least one peer is required, unless `--replace` is given. `--replace` without any peers
    // clears the peer list.
    if (peers.length === 0 && !replace) throw new CommandUsageError('expected a peer');
    await context.router.connect(peers, { replace });
    printResult(context, '', { connect: peers, replace });
  },
});

export const forget = defineCommand({
  command: 'forget <PEER..>',
  describe: 'stop dialling peers; existing connections stay open',
  builder: (yargs) =>
    yargs.positional(
      'PEER',
      list(
        "the peer address, as given to 'weave launch' or 'weave connect', or as shown by 'weave status connections'",
      ),
    ),
  async handler({ context, PEER: peers }) {
    const unknown = await context.router.forget(peers);
    if (unknown !== '') {
      context.printNote(
        `Note: ${unknown.trimEnd()}; 'weave status targets' lists the names to use`,
      );
    }
    printResult(context, '', { forget: peers });
  },
});
