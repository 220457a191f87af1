/**
 * `weave expose` and `weave hide`: this host on the overlay. Source: docs/reference/cli.md 3, 4.
 */

import { isAbsent } from '../../api/router-client.js';
import { WorkloadEndpoints } from '../../api/workloads.js';
import { parseHostName } from '../../core/domain-name.js';
import {
  ADDRESS_HELP,
  REMOVAL_HELP,
  takeAddresses,
  withoutPrefixes,
} from '../address-arguments.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { EXIT, UsageFailure } from '../exit.js';
import { expectNoWords, parseWords } from '../parse-words.js';
import { explainWait } from '../wait-for-address.js';

export const expose: Command = {
  name: 'expose',
  summary: 'give this host an overlay address; it becomes the gateway of its workloads',
  usage: ['expose [ADDRESS...] [--without-masquerade] [--anycast] [-h FQDN]'],
  options: [
    ADDRESS_HELP,
    ['--without-masquerade', 'do not masquerade traffic from workloads to other networks'],
    ['--anycast', 'other hosts or workloads may have the same address, on purpose'],
    ['-h FQDN', 'DNS name for the addresses'],
  ],
  async run(words, context) {
    const { addresses: wanted, rest } = takeAddresses(words);
    const { positionals, switches, values } = await parseWords(rest, {
      switches: ['without-masquerade', 'anycast'],
      values: ['h'],
    });
    expectNoWords(positionals);
    const [name, ...others] = values.get('h') ?? [];
    if (others.length > 0) throw new UsageFailure('-h may be given only once');
    if (name !== undefined) parseHostName(name);
    const masquerade = !switches.has('without-masquerade');
    const anycast = switches.has('anycast') ? { anycast: true } : {};
    const request = context.router.call(WorkloadEndpoints.expose, {
      addresses: wanted,
      masquerade,
      ...anycast,
    });
    const { addresses } = await explainWait(context, request);
    if (name !== undefined) for (const cidr of addresses) await addName(name, cidr, context);
    printResult(context, `${withoutPrefixes(addresses)}\n`, { addresses });
    return EXIT.ok;
  },
};

/** The address is exposed by now, so a name service that is off gives only a warning. */
async function addName(name: string, cidr: string, context: CommandContext): Promise<void> {
  const address = cidr.split('/')[0] as string;
  const record = { container: 'weave:expose', name, data: { address } };
  try {
    await context.router.addName(record, { checkAlive: false });
  } catch (error) {
    if (!isAbsent(error)) throw error;
    context.note('Warning: the name service of this router is off; -h has no effect');
  }
}

export const hide: Command = {
  name: 'hide',
  summary: 'remove addresses of this host from the overlay',
  usage: ['hide [ADDRESS...]'],
  options: [REMOVAL_HELP],
  async run(words, context) {
    const { addresses: wanted, rest } = takeAddresses(words);
    expectNoWords(rest);
    const { addresses, fault } = await context.router.call(WorkloadEndpoints.hide, {
      addresses: wanted,
    });
    printResult(context, `${withoutPrefixes(addresses)}\n`, { addresses });
    if (fault !== undefined) context.note(`Note: ${fault}`);
    return EXIT.ok;
  },
};
