/**
 * `weave dns-add`, `dns-remove`, `dns-lookup` and `dns-args` manage and query workload DNS names.
 * Source: spec/weave-net-2/cli.md 3, 4; spec/weave-net-2/weavedns.md 10.
 */

import { isIPv6 } from 'node:net';
import type { Argv } from 'yargs';
import { type ContainerDnsRecord, isFeatureDisabledError } from '../../lib/api/router-client.ts';
import { WorkloadEndpoints } from '../../lib/api/workload-endpoints.ts';
import { EXTERNAL_ADDRESS_ID } from '../../lib/core/containers.ts';
import { parseHostName } from '../../lib/core/domain-name.ts';
import { stripPrefixLength } from '../../lib/core/ip.ts';
import { findAttachments } from '../../lib/health/find-endpoint.ts';
import { list, required, singleValue } from '../argument-types.ts';
import {
  type ArgsOf,
  CliCommandError,
  type CommandContext,
  CommandUsageError,
  defineChangeCommand,
  defineCommand,
  type HandlerArgs,
  joinLines,
  printResult,
} from '../command-interface.ts';

const IPV4 = /^\d{1,3}(\.\d{1,3}){3}$/;

/** A single colon is not enough, because `weave:expose` and a VM's MAC address name workloads. */
const isAddress = (arg: string): boolean => IPV4.test(arg) || arg.includes('::') || isIPv6(arg);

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

/** Declares the arguments that `dns-add` and `dns-remove` share. */
const declareRecordArgs = (yargs: Argv<HandlerArgs>) =>
  yargs
    .positional(
      'ARGUMENTS',
      list(
        'each ADDRESS is an IPv4 or IPv6 address without a prefix length (default: all addresses of the container). CONTAINER is the container or other attached workload that owns the record',
      ),
    )
    .option(
      'h',
      singleValue(
        '-h',
        "NAME: DNS name, such as web.weave.local; required without a container (default: the container's name)",
      ),
    )
    .option(
      'cname',
      singleValue('--cname', 'TARGET: a CNAME record that points to TARGET, in place of addresses'),
    )
    .option(
      'srv',
      singleValue('--srv', "'PRIORITY WEIGHT PORT TARGET': an SRV record, in place of addresses"),
    )
    .conflicts('cname', 'srv');

/**
 * Interprets the arguments of `dns-add` and `dns-remove`: addresses, then an optional container.
 */
function readRecordArgs({
  ARGUMENTS: positionals,
  h,
  cname,
  srv,
}: ArgsOf<typeof declareRecordArgs>): RecordArgs {
  const name = h ?? null;
  const data = cname ?? srv;
  const record =
    data === undefined ? null : ({ type: cname === undefined ? 'SRV' : 'CNAME', data } as const);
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
  const cidrs = found.flatMap((attachment) => attachment.cidrs);
  if (cidrs.length === 0) {
    throw new CliCommandError(`${container} has no address on this host's bridge`);
  }
  return cidrs.map(stripPrefixLength);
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

/**
 * Makes a change for each record, and returns whether any was needed. A failure does not skip the
 * other records, because each change may close access.
 */
async function changeEach(
  records: readonly ContainerDnsRecord[],
  change: (record: ContainerDnsRecord) => Promise<boolean>,
): Promise<boolean> {
  const changes = records.map(change);
  await Promise.allSettled(changes);
  return (await Promise.all(changes)).includes(true);
}

export const dnsAdd = defineChangeCommand({
  command: 'dns-add [ARGUMENTS..]',
  describe: 'add an address, CNAME or SRV record to DNS',
  usage: 'dns-add [ADDRESS..] [CONTAINER]',
  builder: declareRecordArgs,
  resultFields: [],
  async handler(args) {
    const { context } = args;
    const recordArgs = readRecordArgs(args);
    const records = await buildRecords(recordArgs, context);
    const checkAlive = recordArgs.container !== null && recordArgs.record === null;
    const changed = await changeEach(records, (record) =>
      context.router.addDnsRecord(record, { checkAlive }),
    );
    return { changed, text: '', fields: {} };
  },
});

export const dnsRemove = defineChangeCommand({
  command: 'dns-remove [ARGUMENTS..]',
  describe: 'remove DNS names',
  usage: 'dns-remove [ADDRESS..] [CONTAINER]',
  builder: declareRecordArgs,
  resultFields: [],
  async handler(args) {
    const { context } = args;
    const records = await buildRecords(readRecordArgs(args), context);
    const changed = await changeEach(records, (record) => context.router.removeDnsRecord(record));
    return { changed, text: '', fields: {} };
  },
});

export const dnsLookup = defineCommand({
  command: 'dns-lookup <NAME>',
  describe: "look up a name in the router's DNS",
  builder: (yargs) => yargs.positional('NAME', required('a DNS name, such as web.weave.local')),
  async handler({ context, NAME: name }) {
    parseHostName(name);
    const server = await context.router.dnsAddressAndPort();
    const addresses = await context.host.queryDnsServer(name, server);
    printResult(context, joinLines(addresses), { name, addresses });
  },
});

/**
 * The `weave dns-args` command. It prints nothing if DNS is disabled, so that `docker run $(weave
 * dns-args) …` still works.
 */
export const dnsArgs = defineCommand({
  command: 'dns-args [ARGUMENT..]',
  describe: "print the options that make 'docker run' use the router's DNS",
  passesArgsOn: true,
  builder: (yargs) =>
    yargs
      .positional(
        'ARGUMENT',
        list(
          "the other arguments of your 'docker run' command; the DNS options are the same for every container",
        ),
      )
      .option('without-dns', { type: 'boolean', describe: 'print nothing' })
      .option('h', {
        type: 'string',
        describe: "NAME: the container's hostname, which is ignored",
      }),
  async handler({ context, rawArgs }) {
    if (rawArgs.includes('--without-dns')) return;
    try {
      const search = await context.router.dnsDomain();
      const address = await context.router.dnsAddress();
      printResult(context, `--dns=${address} --dns-search=${search}`, { dns: address, search });
    } catch (error) {
      if (!isFeatureDisabledError(error)) throw error;
    }
  },
});
