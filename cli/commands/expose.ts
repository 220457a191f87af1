/**
 * `weave expose` and `weave hide` add and remove this host's overlay addresses.
 * Source: docs/reference/cli.md 3, 4.
 */

import { WorkloadEndpoints } from '../../api/workloads.js';
import { parseHostName } from '../../core/domain-name.js';
import {
  ADDRESS_HELP,
  formatAddressList,
  REMOVE_ADDRESS_HELP,
  splitAddressArguments,
} from '../address-arguments.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { CommandUsageError, EXIT_CODES } from '../exit.js';
import { expectNoArgs, parseCommandArgs } from '../parse-args.js';
import { awaitAddressAllocation } from '../wait-for-address.js';
import { assertDnsEnabled } from './dns.js';

export const expose: Command = {
  name: 'expose',
  summary: 'give this host an overlay address and let its LAN route into the overlay',
  usage: ['expose [ADDRESS...] [--closed] [--without-masquerade] [--anycast] [-h FQDN]'],
  options: [
    ADDRESS_HELP,
    ['--closed', 'do not let other machines route into the overlay through this host'],
    ['--without-masquerade', 'do not masquerade traffic from workloads to other networks'],
    ['--anycast', 'allow other hosts or workloads to use the same address'],
    ['-h FQDN', 'DNS name to register for the exposed addresses'],
  ],
  async run(args, context) {
    const { addresses: requested, rest } = splitAddressArguments(args);
    const { positionals, switches, values } = await parseCommandArgs(rest, {
      switches: ['closed', 'without-masquerade', 'anycast'],
      values: ['h'],
    });
    expectNoArgs(positionals);
    const [name, ...others] = values.get('h') ?? [];
    if (others.length > 0) throw new CommandUsageError('-h may be given only once');
    if (name !== undefined) {
      parseHostName(name);
      await assertDnsEnabled('-h', context);
    }
    const masquerade = !switches.has('without-masquerade');
    const anycast = switches.has('anycast') ? { anycast: true } : {};
    const request = context.router.call(WorkloadEndpoints.expose, {
      addresses: requested,
      masquerade,
      ...anycast,
      ...(switches.has('closed') && { open: false }),
    });
    const { addresses } = await awaitAddressAllocation(context, request);
    if (name !== undefined) for (const cidr of addresses) await addName(name, cidr, context);
    printResult(context, `${formatAddressList(addresses)}\n`, { addresses });
    return EXIT_CODES.ok;
  },
};

/** Registers a DNS name for one of this host's overlay addresses. */
async function addName(name: string, cidr: string, context: CommandContext): Promise<void> {
  const address = cidr.split('/')[0] as string;
  const record = { container: 'weave:expose', name, data: { address } };
  await context.router.addName(record, { checkAlive: false });
}

export const hide: Command = {
  name: 'hide',
  summary: "remove this host's overlay addresses",
  usage: ['hide [ADDRESS...]'],
  options: [REMOVE_ADDRESS_HELP],
  async run(args, context) {
    const { addresses: requested, rest } = splitAddressArguments(args);
    expectNoArgs(rest);
    const { addresses, error } = await context.router.call(WorkloadEndpoints.hide, {
      addresses: requested,
    });
    printResult(context, `${formatAddressList(addresses)}\n`, { addresses });
    if (error !== undefined) context.note(`Note: ${error}`);
    return EXIT_CODES.ok;
  },
};
