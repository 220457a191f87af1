/**
 * `weave expose` and `weave hide` add and remove this host's overlay addresses.
 * Source: spec/weave-net-2/cli.md 3, 4.
 */
import { WorkloadEndpoints } from '../../lib/api/workload-endpoints.ts';
import { parseHostName } from '../../lib/core/domain-name.ts';
import { stripPrefixLength } from '../../lib/core/ip.ts';
import {
  ADDRESS_HELP,
  REMOVE_ADDRESS_HELP,
  splitAddressArguments,
  toAddressOutcome,
} from '../address-arguments.ts';
import { flag, list, singleValue } from '../argument-types.ts';
import { awaitAddressAllocation } from '../await-address-allocation.ts';
import {
  type CommandContext,
  CommandUsageError,
  defineChangeCommand,
} from '../command-interface.ts';
import { assertDnsEnabled } from './dns.ts';

const addressList = (describe: string) => ({
  ...list(describe),
  coerce: (words: string[]) => {
    const { addresses, rest } = splitAddressArguments(words);
    if (rest.length > 0) throw new CommandUsageError(`unexpected argument ${rest[0]}`);
    return addresses;
  },
});

export const expose = defineChangeCommand({
  command: 'expose [ADDRESS..]',
  describe: 'give this host an overlay address and let its LAN route into the overlay',
  builder: (yargs) =>
    yargs
      .positional('ADDRESS', addressList(ADDRESS_HELP))
      .option('closed', flag('do not let other machines route into the overlay through this host'))
      .option(
        'without-masquerade',
        flag('do not masquerade traffic from workloads to other networks'),
      )
      .option('anycast', flag('allow other hosts or workloads to use the same address'))
      .option('h', singleValue('-h', 'FQDN: DNS name to register for the exposed addresses')),
  resultFields: ['addresses'],
  async handler({ context, ADDRESS: requested, h: name, ...args }) {
    if (name !== undefined) {
      parseHostName(name);
      await assertDnsEnabled('-h', context);
    }
    const masquerade = !args['without-masquerade'];
    const request = context.router.call(WorkloadEndpoints.expose, {
      addresses: requested,
      masquerade,
      ...(args.anycast && { anycast: true }),
      ...(args.closed && { open: false }),
    });
    const reply = await awaitAddressAllocation(context, request);
    let { changed } = reply;
    if (name !== undefined)
      for (const cidr of reply.addresses) if (await addName(name, cidr, context)) changed = true;
    return toAddressOutcome({ ...reply, changed });
  },
});

/** Registers a DNS name for one of this host's overlay addresses, and returns whether it is new. */
async function addName(name: string, cidr: string, context: CommandContext): Promise<boolean> {
  const address = stripPrefixLength(cidr);
  const record = { container: 'weave:expose', name, data: { address } };
  return await context.router.addDnsRecord(record, { checkAlive: false });
}

export const hide = defineChangeCommand({
  command: 'hide [ADDRESS..]',
  describe: "remove this host's overlay addresses",
  builder: (yargs) => yargs.positional('ADDRESS', addressList(REMOVE_ADDRESS_HELP)),
  resultFields: ['addresses'],
  handler: async ({ context, ADDRESS: addresses }) =>
    toAddressOutcome(await context.router.call(WorkloadEndpoints.hide, { addresses })),
});
