/**
 * `weave attach` and `weave detach` connect workloads to the overlay and disconnect them.
 * Source: docs/reference/cli.md 3, 4.
 */

import { WorkloadEndpoints } from '../../api/workloads.js';
import { errorText } from '../../core/errors.js';
import {
  addHostsFileEntries,
  type ContainerHostsFile,
  removeHostsFileEntries,
} from '../../core/etc-hosts-of-container.js';
import { parseUnicastIpOrNull } from '../../core/host-cidr.js';
import {
  ADDRESS_HELP,
  addressFromCidr,
  formatAddressList,
  REMOVE_ADDRESS_HELP,
  splitAddressArguments,
} from '../address-arguments.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { CliCommandError, CommandUsageError, EXIT_CODES } from '../exit.js';
import { expectOneArg, parseCommandArgs } from '../parse-args.js';
import { awaitAddressAllocation } from '../wait-for-address.js';
import { assertDnsEnabled } from './dns.js';

const WORKLOAD = 'a network namespace (name or path), a process id or a container';
const WORKLOAD_HELP = [
  'WORKLOAD',
  'network namespace (name or path), process id, or container (id or name)',
] as const;

export const attach: Command = {
  name: 'attach',
  summary: 'connect a workload to the overlay network',
  usage: [
    'attach [ADDRESS...] [--name NAME]... [--anycast] [--no-gateway] [--no-multicast-route] WORKLOAD',
    'attach [ADDRESS...] [--rewrite-hosts] [--add-host NAME:ADDRESS]... CONTAINER',
  ],
  options: [
    ADDRESS_HELP,
    WORKLOAD_HELP,
    ['--name NAME', 'DNS name to register for the workload; may be given several times'],
    ['--anycast', 'allow other workloads to use the same address'],
    ['--no-gateway', 'do not configure a default route or DNS server in a network namespace'],
    ['--no-multicast-route', 'do not route multicast (224.0.0.0/4) through the overlay'],
    ['--without-dns', 'do not register DNS names for the workload'],
    ['--rewrite-hosts', "write the container's overlay addresses to its /etc/hosts file"],
    [
      '--add-host NAME:ADDRESS',
      "add an entry to the container's /etc/hosts; may be given several times",
    ],
  ],
  async run(args, context) {
    const { addresses: requested, rest } = splitAddressArguments(args);
    const { positionals, switches, values } = await parseCommandArgs(rest, {
      switches: ['anycast', 'no-gateway', 'no-multicast-route', 'without-dns', 'rewrite-hosts'],
      values: ['add-host', 'name'],
    });
    const target = expectOneArg(positionals, WORKLOAD);
    if (switches.has('without-dns') && values.has('name')) {
      throw new CommandUsageError('--name cannot be combined with --without-dns; omit one of them');
    }
    if (values.has('name')) await assertDnsEnabled('--name', context);
    const others = (values.get('add-host') ?? []).map(parseAddedHost);
    const rewrites = switches.has('rewrite-hosts');
    const hosts = rewrites || others.length > 0 ? await findHosts(target, context) : null;
    const names = switches.has('without-dns') ? null : (values.get('name') ?? []);
    const options = {
      multicastRoute: !switches.has('no-multicast-route'),
      ...(switches.has('no-gateway') ? {} : { gateway: true }),
      ...(switches.has('anycast') ? { anycast: true } : {}),
      names,
      ...(hosts === null ? {} : { hosts: { own: rewrites, others } }),
    };
    const request = context.router.call(WorkloadEndpoints.attach, {
      target,
      addresses: requested,
      options,
    });
    const { addresses, error } = await awaitAddressAllocation(context, request);
    printResult(context, `${formatAddressList(addresses)}\n`, { addresses });
    if (error !== undefined) context.note(`Note: ${error}`);
    const own = rewrites ? addresses.map(addressFromCidr) : [];
    hosts?.change((text) =>
      addHostsFileEntries(text, { names: hosts.names, addresses: own, others }),
    );
    return EXIT_CODES.ok;
  },
};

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
  const hosts = await host.containerHosts(target, env['DOCKER_HOST']);
  if (hosts !== null) return hosts;
  throw new CliCommandError(
    EXIT_CODES.badInput,
    `${target}: not a container on this host. ` +
      '--rewrite-hosts and --add-host need the id or name of a Docker or Podman container.',
  );
}

/** Removes the detached addresses from the container's /etc/hosts. */
async function cleanHosts(
  target: string,
  cidrs: readonly string[],
  { host, env, note }: CommandContext,
): Promise<void> {
  try {
    const hosts = await host.containerHosts(target, env['DOCKER_HOST']);
    const addresses = cidrs.map(addressFromCidr);
    hosts?.change((text) => removeHostsFileEntries(text, { names: hosts.names, addresses }));
  } catch (error) {
    note(
      `Warning: failed to remove the addresses from /etc/hosts in ${target}: ${errorText(error)}`,
    );
  }
}

export const detach: Command = {
  name: 'detach',
  summary: 'disconnect a workload, or remove some of its addresses',
  usage: ['detach [ADDRESS...] WORKLOAD'],
  options: [REMOVE_ADDRESS_HELP, WORKLOAD_HELP],
  async run(args, context) {
    const { addresses: requested, rest } = splitAddressArguments(args);
    const target = expectOneArg((await parseCommandArgs(rest)).positionals, WORKLOAD);
    const { addresses } = await context.router.call(WorkloadEndpoints.detach, {
      target,
      addresses: requested,
    });
    await cleanHosts(target, addresses, context);
    printResult(context, `${formatAddressList(addresses)}\n`, { addresses });
    return EXIT_CODES.ok;
  },
};
