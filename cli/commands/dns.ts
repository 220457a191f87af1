/**
 * `weave dns-add`, `dns-remove`, `dns-lookup` and `dns-args` manage and query workload DNS names.
 * Source: docs/reference/cli.md 3, 4; docs/reference/weavedns.md 10.
 */

import { findAttachments } from '../../api/find-endpoint.js';
import { type ContainerDnsRecord, isFeatureDisabledError } from '../../api/router-client.js';
import { WorkloadEndpoints } from '../../api/workloads.js';
import { EXTERNAL_ADDRESS_ID } from '../../core/containers.js';
import { parseHostName } from '../../core/domain-name.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { CliCommandError, CommandUsageError, EXIT_CODES } from '../exit.js';
import { expectOneArg, parseCommandArgs } from '../parse-args.js';

const IPV4 = /^\d{1,3}(\.\d{1,3}){3}$/;

const isAddress = (arg: string): boolean => IPV4.test(arg) || arg.includes(':');

interface RecordArgs {
  readonly container: string | null;
  readonly addresses: readonly string[];
  /**
   * The DNS record given with `--cname` or `--srv`. Null if neither option was given, in which case
   * the command applies to A or AAAA records.
   */
  readonly record: { readonly type: 'CNAME' | 'SRV'; readonly data: string } | null;
  readonly name: string | null;
}

/** Parses the arguments of `dns-add` and `dns-remove`: addresses, then an optional container. */
async function parseRecordArgs(args: readonly string[]): Promise<RecordArgs> {
  const { positionals, values } = await parseCommandArgs(args, { values: ['h', 'cname', 'srv'] });
  const given = (option: string): readonly string[] => values.get(option) ?? [];
  const names = given('h');
  const records = [
    ...given('cname').map((data) => ({ type: 'CNAME', data }) as const),
    ...given('srv').map((data) => ({ type: 'SRV', data }) as const),
  ];
  if (names.length > 1) throw new CommandUsageError('-h may be given only once');
  if (records.length > 1) throw new CommandUsageError('expected only one of --cname and --srv');
  const [name = null] = names;
  const [record = null] = records;
  const end = positionals.findIndex((arg) => !isAddress(arg));
  const addresses = end < 0 ? positionals : positionals.slice(0, end);
  const rest = end < 0 ? [] : positionals.slice(end);
  const [container = null] = rest;
  if (rest.length > 1) {
    throw new CommandUsageError(
      `unexpected argument ${rest[1]}: expected IP addresses followed by at most one container`,
    );
  }
  if (record !== null && addresses.length > 0) {
    throw new CommandUsageError('--cname and --srv cannot be combined with addresses');
  }
  if (container === null && addresses.length === 0 && record === null) {
    throw new CommandUsageError('expected an address or a container');
  }
  if (container === null && name === null) {
    throw new CommandUsageError('-h NAME is required if no container is given');
  }
  return { container, addresses, record, name };
}

/**
 * Returns the IP addresses given on the command line. If none were given, returns all addresses of
 * the named container.
 */
async function resolveAddresses(
  recordArgs: RecordArgs,
  context: CommandContext,
): Promise<readonly string[]> {
  const { addresses, container } = recordArgs;
  if (addresses.length > 0 || container === null) return addresses;
  const { attachments } = await context.router.call(WorkloadEndpoints.attachments, {});
  const found = findAttachments(attachments, container);
  const cidrs = found.flatMap((one) => one.cidrs);
  if (cidrs.length === 0) {
    throw new CliCommandError(
      EXIT_CODES.failed,
      `${container} has no address on this host's bridge`,
    );
  }
  return cidrs.map((cidr) => cidr.split('/')[0] as string);
}

async function buildRecords(
  recordArgs: RecordArgs,
  context: CommandContext,
): Promise<ContainerDnsRecord[]> {
  const { container, name, record } = recordArgs;
  const owner = { container: container ?? EXTERNAL_ADDRESS_ID, name };
  if (record !== null) return [{ ...owner, data: record }];
  const addresses = await resolveAddresses(recordArgs, context);
  return addresses.map((address) => ({ ...owner, data: { address } }));
}

/**
 * Throws a usage error if DNS is disabled on the router. `option` is the flag that requires DNS.
 */
export async function assertDnsEnabled(option: string, { router }: CommandContext): Promise<void> {
  try {
    await router.dnsDomain();
  } catch (error) {
    if (!isFeatureDisabledError(error)) throw error;
    throw new CommandUsageError(
      `DNS is disabled on this router; omit ${option}, or launch the router with --no-dns=false`,
    );
  }
}

const NAME_HELP = [
  [
    'ADDRESS',
    'IPv4 or IPv6 address without a prefix length (default: all addresses of the container)',
  ],
  ['CONTAINER', 'container or other attached workload that owns the record'],
  ['-h NAME', "DNS name, e.g. web.weave.local (default: the container's name)"],
] as const;
const RECORD_HELP = [
  ['--cname TARGET', 'a CNAME record that points to TARGET'],
  ["--srv 'PRIORITY WEIGHT PORT TARGET'", 'an SRV record'],
] as const;

export const dnsAdd: Command = {
  name: 'dns-add',
  summary: 'add an address, CNAME or SRV record to DNS',
  usage: [
    'dns-add [ADDRESS...] CONTAINER [-h NAME]',
    'dns-add ADDRESS... -h NAME',
    "dns-add --cname TARGET | --srv 'PRIORITY WEIGHT PORT TARGET' -h NAME [CONTAINER]",
  ],
  options: [...NAME_HELP, ...RECORD_HELP],
  async run(args, context) {
    const recordArgs = await parseRecordArgs(args);
    const records = await buildRecords(recordArgs, context);
    const checkAlive = recordArgs.container !== null && recordArgs.record === null;
    for (const record of records) await context.router.addName(record, { checkAlive });
    printResult(context, '', { ...recordArgs, changed: records.length });
    return EXIT_CODES.ok;
  },
};

export const dnsRemove: Command = {
  name: 'dns-remove',
  summary: 'remove DNS names',
  usage: [
    'dns-remove [ADDRESS...] CONTAINER [-h NAME]',
    'dns-remove ADDRESS... -h NAME',
    "dns-remove --cname TARGET | --srv 'PRIORITY WEIGHT PORT TARGET' -h NAME [CONTAINER]",
  ],
  options: [...NAME_HELP, ...RECORD_HELP],
  async run(args, context) {
    const recordArgs = await parseRecordArgs(args);
    const records = await buildRecords(recordArgs, context);
    for (const record of records) await context.router.removeName(record);
    printResult(context, '', { ...recordArgs, changed: records.length });
    return EXIT_CODES.ok;
  },
};

export const dnsLookup: Command = {
  name: 'dns-lookup',
  summary: "look up a name in the router's DNS",
  usage: ['dns-lookup NAME'],
  async run(args, context) {
    const name = expectOneArg((await parseCommandArgs(args)).positionals, 'a name');
    parseHostName(name);
    const server = await context.router.dnsAddressAndPort();
    const addresses = await context.host.lookUp(name, server);
    printResult(context, addresses.map((address) => `${address}\n`).join(''), { name, addresses });
    return EXIT_CODES.ok;
  },
};

/**
 * The `weave dns-args` command. It prints nothing if DNS is disabled, so that `docker run $(weave
 * dns-args) …` still works.
 */
export const dnsArgs: Command = {
  name: 'dns-args',
  summary: "print the options that make 'docker run' use the router's DNS",
  usage: ['dns-args [--without-dns] [ARGUMENT...]'],
  options: [
    ['--without-dns', 'print nothing'],
    [
      '-h NAME, ARGUMENT',
      "the other arguments of your 'docker run' command; the DNS options are the same for every container",
    ],
  ],
  async run(args, context) {
    if (args.includes('--without-dns')) return EXIT_CODES.ok;
    try {
      const search = await context.router.dnsDomain();
      const address = await context.router.dnsAddress();
      printResult(context, `--dns=${address} --dns-search=${search}`, { dns: address, search });
    } catch (error) {
      if (!isFeatureDisabledError(error)) throw error;
    }
    return EXIT_CODES.ok;
  },
};
