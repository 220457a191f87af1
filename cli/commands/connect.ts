/** `weave connect` and `weave forget` edit the list of peers that this router dials. */

import { parseTargetAddress } from '../../lib/core/peer-target-address.ts';
import { sh } from '../../lib/core/shell.ts';
import { flag, list } from '../argument-types.ts';
import { CommandUsageError, defineChangeCommand } from '../command-interface.ts';

export const connect = defineChangeCommand({
  command: 'connect [PEER..]',
  describe: 'dial another host, and keep a connection to it',
  builder: (yargs) =>
    yargs
      .positional('PEER', list('HOST[:PORT]'))
      .option('replace', flag('replace the current list of peers')),
  resultFields: [],
  async handler({ context, PEER: peers, replace = false }) {
    // At least one peer is required, unless `--replace` is given. `--replace` without any peers
    // clears the peer list.
    if (peers.length === 0 && !replace) throw new CommandUsageError('expected a peer');
    const changed = await context.router.connect(peers, { replace });
    const warnings = peers.map(async (peer) => {
      const { ip, host } = parseTargetAddress(peer);
      if (ip !== null || (await context.host.resolveAllAddresses(host)).length > 0) return [];
      return `Warning: cannot resolve ${host}. The router keeps trying; if the name is wrong, run '${sh`weave forget ${peer}`}'`;
    });
    return { changed, text: '', fields: {}, notes: (await Promise.all(warnings)).flat() };
  },
});

const STAYS_CONNECTED =
  "Note: open connections are not closed, and a forgotten peer can still connect to this host; to lock a host out, see 'weave remove --help'";

export const forget = defineChangeCommand({
  command: 'forget <PEER..>',
  describe: 'stop dialling peers; existing connections stay open',
  builder: (yargs) =>
    yargs.positional(
      'PEER',
      list(
        "the peer address, as given to 'weave launch' or 'weave connect', or as shown by 'weave status connections'",
      ),
    ),
  resultFields: [],
  async handler({ context, PEER: peers }) {
    const { changed, text: unknown } = await context.router.forget(peers);
    const note = `Note: ${unknown.trimEnd()}; 'weave status targets' lists the names to use`;
    const notes = unknown === '' ? [] : [note];
    if (changed && !context.isJsonOutput) notes.push(STAYS_CONNECTED);
    return { changed, text: '', fields: {}, notes };
  },
});
