/**
 * `weave attach` and `weave detach` connect workloads to the overlay and disconnect them.
 * Source: spec/weave-net-2/cli.md 3, 4.
 */
import { WorkloadEndpoints } from '../../lib/api/workload-endpoints.ts';
import { parseUnicastIpOrNull } from '../../lib/core/cidr-validation.ts';
import { errorText } from '../../lib/core/errors.ts';
import {
  addHostsFileEntries,
  type ContainerHostsFile,
  removeHostsFileEntries,
} from '../../lib/core/etc-hosts/container-entries.ts';
import { stripPrefixLength } from '../../lib/core/ip.ts';
import {
  ADDRESS_HELP,
  REMOVE_ADDRESS_HELP,
  splitAddressArguments,
  toAddressOutcome,
} from '../address-arguments.ts';
import { flag, list, repeatedValue } from '../argument-types.ts';
import { awaitAddressAllocation } from '../await-address-allocation.ts';
import {
  CliCommandError,
  type CommandContext,
  CommandUsageError,
  defineChangeCommand,
  EXIT_CODES,
} from '../command-interface.ts';
import { assertDnsEnabled } from './dns.ts';

const WORKLOAD = 'a network namespace (name or path), a process id or a container';

/**
 * Declares the arguments `[ADDRESS..] WORKLOAD` as one list, because yargs allows only the last
 * positional argument to repeat.
 */
const addressesAndWorkload = (addressHelp: string) => ({
  ...list(`each ADDRESS is ${addressHelp}. WORKLOAD is ${WORKLOAD}`),
  coerce: (words: string[]) => {
    const { addresses, rest } = splitAddressArguments(words);
    const [target, ...others] = rest;
    if (target === undefined) throw new CommandUsageError(`expected ${WORKLOAD}`);
    if (others.length > 0)
      throw new CommandUsageError(`expected only ${WORKLOAD}, got ${rest.join(' ')}`);
    return { requested: addresses, target };
  },
});

export const attach = defineChangeCommand({
  command: 'attach <ARGUMENTS..>',
  describe: 'connect a workload to the overlay network',
  usage: 'attach [ADDRESS..] <WORKLOAD>',
  builder: (yargs) =>
    yargs
      .positional('ARGUMENTS', addressesAndWorkload(ADDRESS_HELP))
      .option('name', repeatedValue('NAME: DNS name to register for the workload'))
      .option('anycast', flag('allow other workloads to use the same address'))
      .option(
        'no-gateway',
        flag('do not configure a default route or DNS server in a network namespace'),
      )
      .option(
        'no-multicast-route',
        flag('do not route multicast (224.0.0.0/4) through the overlay'),
      )
      .option('without-dns', flag('do not register DNS names for the workload'))
      .option(
        'rewrite-hosts',
        flag("write the container's overlay addresses to its /etc/hosts file"),
      )
      .option('add-host', repeatedValue("NAME:ADDRESS: add an entry to the container's /etc/hosts"))
      .conflicts('name', 'without-dns'),
  resultFields: ['addresses'],
  async handler({ context, ARGUMENTS: { requested, target }, ...args }) {
    if (args.name !== undefined) await assertDnsEnabled('--name', context);
    const others = (args['add-host'] ?? []).map(parseAddedHost);
    const rewrites = args['rewrite-hosts'] ?? false;
    const hosts = rewrites || others.length > 0 ? await findHosts(target, context) : null;
    const names = args['without-dns'] ? null : (args.name ?? []);
    const options = {
      multicastRoute: !args['no-multicast-route'],
      ...(args['no-gateway'] ? {} : { gateway: true }),
      ...(args.anycast ? { anycast: true } : {}),
      names,
      ...(hosts === null ? {} : { hosts: { own: rewrites, others } }),
    };
    const request = context.router.call(WorkloadEndpoints.attach, {
      target,
      addresses: requested,
      options,
    });
    const reply = await awaitAddressAllocation(context, request);
    const own = rewrites ? reply.addresses.map(stripPrefixLength) : [];
    const isEdited = hosts?.editContent((text) =>
      addHostsFileEntries(text, { hostnames: hosts.hostnames, addresses: own, extraLines: others }),
    );
    return toAddressOutcome({ ...reply, changed: reply.changed || isEdited === true });
  },
});

/**
 * Converts `NAME:ADDRESS` to an /etc/hosts line.
 * @throws {CommandUsageError} If the value is malformed.
 */
function parseAddedHost(text: string): string {
  const [, name = '', address = ''] = /^([A-Za-z0-9_][A-Za-z0-9_.-]*):(.*)$/.exec(text) ?? [];
  if (parseUnicastIpOrNull(address) !== null) return `${address}\t${name}`;
  throw new CommandUsageError(`--add-host ${text}: expected NAME:ADDRESS, such as db:10.2.1.5`);
}

/**
 * Locates the container's /etc/hosts file. Call this before attaching the container, so that a
 * failed lookup leaves the container unchanged.
 * @throws {CliCommandError} If the target is not a local container.
 */
async function findHosts(
  target: string,
  { host, env }: CommandContext,
): Promise<ContainerHostsFile> {
  const hosts = await host.findContainerHostsFile(target, env['DOCKER_HOST']);
  if (hosts !== null) return hosts;
  throw new CliCommandError(
    `${target}: not a container on this host. ` +
      '--rewrite-hosts and --add-host need the id or name of a Docker or Podman container.',
    EXIT_CODES.badInput,
  );
}

/** Removes the detached addresses from the container's /etc/hosts. */
async function cleanHosts(
  target: string,
  cidrs: readonly string[],
  { host, env, printNote }: CommandContext,
): Promise<void> {
  try {
    const hosts = await host.findContainerHostsFile(target, env['DOCKER_HOST']);
    const addresses = cidrs.map(stripPrefixLength);
    hosts?.editContent((text) =>
      removeHostsFileEntries(text, { hostnames: hosts.hostnames, addresses }),
    );
  } catch (error) {
    printNote(
      `Warning: failed to remove the addresses from /etc/hosts in ${target}: ${errorText(error)}`,
    );
  }
}

export const detach = defineChangeCommand({
  command: 'detach <ARGUMENTS..>',
  describe: 'disconnect a workload, or remove some of its addresses',
  usage: 'detach [ADDRESS..] <WORKLOAD>',
  builder: (yargs) => yargs.positional('ARGUMENTS', addressesAndWorkload(REMOVE_ADDRESS_HELP)),
  resultFields: ['addresses'],
  async handler({ context, ARGUMENTS: { requested, target } }) {
    const reply = await context.router.call(WorkloadEndpoints.detach, {
      target,
      addresses: requested,
    });
    if (reply.changed) await cleanHosts(target, reply.addresses, context);
    return toAddressOutcome(reply);
  },
});
