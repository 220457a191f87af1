/**
 * Reads and writes nftables rules. Scripts are applied by running `nft`. Rules are read over
 * netlink, because `nft` also fetches the elements of other programs' sets, which can take seconds.
 * Source: nft(8).
 */

import {
  BRIDGE_PORT_NFT_TABLE,
  NFT_TABLE,
  PUBLICATION_NFT_TABLE,
} from '../../lib/api/host-resource-names.ts';
import { MULTICAST_NETWORK } from '../../lib/core/cidr-validation.ts';
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { type Cidr, parseCidr } from '../../lib/core/ip.ts';
import type {
  NftSetElementUpdate,
  NftTableName,
  NftTraceEvent,
} from '../../lib/core/nftables-types.ts';
import {
  NETLINK_NETFILTER,
  NetlinkEventSocket,
} from '../../lib/sys/netlink/netlink-event-socket.ts';
import { NFT_FAMILIES } from '../../lib/sys/netlink/nftables-attributes.ts';
import {
  acceptVerdict,
  counterExpression,
  dropVerdict,
  matchInterface,
  matchNetwork,
  matchProtocol,
  NftablesBatch,
} from '../../lib/sys/netlink/nftables-batch.ts';
import type { NftablesTableChange } from '../../lib/sys/netlink/nftables-events.ts';
import {
  hashNftablesTable,
  listNftablesChains,
  readNftablesCounters,
  readNftablesRules,
  sumNftablesCounters,
} from '../../lib/sys/netlink/nftables-listing.ts';
import { NftablesSetClient } from '../../lib/sys/netlink/nftables-set-client.ts';
import { monitorOf, type NetnsHandle, runInsideNetns } from './netns-manager.ts';
import { type ProgramResult, runProgram } from './run-program.ts';

const MULTICAST = parseCidr(MULTICAST_NETWORK);
const IGMP = 2;
/** The tables that have a counter for a loss of permitted traffic. See lib/core/drop-causes.ts. */
export const TABLES_WITH_LOSSES = [NFT_TABLE, BRIDGE_PORT_NFT_TABLE, PUBLICATION_NFT_TABLE];

/**
 * The netlink socket for updating nftables sets, and the inode of the network namespace in which it
 * was opened. The socket stays open because every pod start uses it.
 */
let elements: { readonly inode: number; readonly socket: NftablesSetClient } | null = null;

function elementSocket(netns: NetnsHandle): NftablesSetClient {
  if (elements?.inode === netns.inode) return elements.socket;
  if (elements !== null) ownPorts.delete(elements.socket.portId);
  elements?.socket.close();
  const socket = runInsideNetns(netns, () => new NftablesSetClient(NFT_FAMILIES.bridge));
  elements = { inode: netns.inode, socket };
  ownPorts.add(socket.portId);
  return socket;
}

/**
 * The netlink port IDs of this process and of its running `nft` child processes. A change
 * notification from one of these IDs was caused by the router itself, and is ignored. An `nft`
 * process uses its PID as its port ID.
 */
const ownPorts = new Set<number>();

/**
 * Size of the netlink reply buffer. It must hold an error reply, which includes a copy of the
 * rejected rule.
 */
const REPLY_BUFFER_BYTES = 8192;
const GUARD_HOOK = { hook: 1, priority: 0 } as const;

const openBatchSocket = (netns: NetnsHandle): NetlinkEventSocket =>
  runInsideNetns(netns, () => NetlinkEventSocket.open([], NETLINK_NETFILTER, REPLY_BUFFER_BYTES));

/**
 * Commits an nftables batch in a workload's network namespace. A temporary socket is used, because
 * a host can have too many workloads to keep a socket open for each.
 */
function commit(netns: NetnsHandle, batch: NftablesBatch, what: string): void {
  using socket = openBatchSocket(netns);
  try {
    batch.commit(socket, what);
  } catch (error) {
    throw new WeaveError('nft-failed', errorText(error), { cause: error });
  }
}

interface NftChainName {
  readonly family: string;
  readonly table: string;
  readonly name: string;
}

/**
 * An nftables filter in a workload's namespace that only accepts multicast sent from the
 * interface's subnets. Each interface has a separate chain.
 */
export interface MulticastSourceFilter {
  readonly table: string;
  readonly chain: string;
  readonly interfaceName: string;
  readonly networks: readonly Cidr[];
}

/** A netlink socket for nftables. Closing it deletes the tables that it owns. */
export interface NftSocket extends Disposable {
  /**
   * Applies a transaction, and then reports all earlier changes to the callers of `NftTool.watch`.
   * @throws {SysError} If the kernel rejects it.
   */
  commit(batch: NftablesBatch): void;
  close(): void;
}

export type NftTool = typeof nftTool;

export const nftTool = {
  /**
   * Replaces an interface's multicast filter, using netlink.
   * @throws {WeaveError} `nft-failed` if the kernel rejects it.
   */
  guardMulticast(
    netns: NetnsHandle,
    { table, chain: name, interfaceName, networks }: MulticastSourceFilter,
  ): void {
    const chain = { table, name };
    const batch = new NftablesBatch(NFT_FAMILIES.ip).addTable(table);
    batch.addChain({ ...chain, ...GUARD_HOOK }).deleteRules(chain);
    // Accept IGMP from any source. IGMP queries come from 0.0.0.0, and the workload's group
    // memberships would expire if the queries were dropped.
    batch.addRule(chain, [...matchProtocol(IGMP), acceptVerdict]);
    const multicast = [
      ...matchNetwork('destination', MULTICAST),
      ...matchInterface('iifname', interfaceName),
    ];
    for (const network of networks) {
      batch.addRule(chain, [...multicast, ...matchNetwork('source', network), acceptVerdict]);
    }
    commit(
      netns,
      batch.addRule(chain, [...multicast, counterExpression, dropVerdict]),
      `update of chain ${name}`,
    );
  },

  /**
   * Deletes a chain from an `ip` family table, using netlink. The table is deleted too if this was
   * its last chain, or if `name` is null. Idempotent.
   * @throws {WeaveError} `nft-failed` if the kernel rejects it.
   */
  removeChain(netns: NetnsHandle, table: string, name: string | null): void {
    const chains = runInsideNetns(netns, listNftablesChains).filter(
      (chain) => chain.family === NFT_FAMILIES.ip && chain.table === table,
    );
    const isThere = name === null || chains.some((chain) => chain.name === name);
    if (chains.length === 0 || !isThere) return;
    const batch = new NftablesBatch(NFT_FAMILIES.ip);
    // Add the table before deleting it, so that the batch succeeds even if another process has
    // already deleted the table.
    if (name === null || chains.length === 1) batch.addTable(table).deleteTable(table);
    else batch.deleteRules({ table, name }).deleteChain({ table, name });
    commit(netns, batch, `cleanup of table ${table}`);
  },

  openSocket(netns: NetnsHandle): NftSocket {
    const socket = openBatchSocket(netns);
    const { portId } = socket;
    ownPorts.add(portId);
    return {
      commit(batch): void {
        batch.commit(socket, 'update rules');
        monitorOf(netns).dispatchTableChanges();
      },
      close(): void {
        ownPorts.delete(portId);
        socket.close();
      },
      [Symbol.dispose](): void {
        this.close();
      },
    };
  },

  /**
   * Adds and deletes set elements over netlink, without running `nft`.
   * @throws {SysError} If the kernel rejects the update.
   */
  changeElements: (netns: NetnsHandle, update: NftSetElementUpdate) =>
    elementSocket(netns).changeElements(update),

  /**
   * Returns the elements of a set. The table's family is `bridge` by default.
   * @throws {SysError} `ENOENT` if the set does not exist.
   */
  listElements: (
    netns: NetnsHandle,
    table: string,
    set: string,
    family: NftTableName['family'] = 'bridge',
  ) => elementSocket(netns).listElements(set, table, NFT_FAMILIES[family]),

  /**
   * Applies an `nft` script as a single transaction.
   * @throws {WeaveError} `nft-failed` if the script is rejected.
   */
  async apply(netns: NetnsHandle, script: string): Promise<void> {
    const result = await runNft(netns, ['-f', '-'], script);
    if (result.exitCode !== 0) throw nftError(result);
  },

  /**
   * Returns a digest of the tables' flags, chains, rules, sets and elements, or an empty string if
   * none of the tables exist.
   * @throws {SysError} If the netlink request fails.
   */
  fingerprint: (netns: NetnsHandle, tables: readonly NftTableName[]) =>
    tables
      .map(({ family, name }) =>
        monitorOf(netns).readRuleset(`${family} ${name}`, () =>
          hashNftablesTable(NFT_FAMILIES[family], name),
        ),
      )
      .join(''),

  /**
   * Calls `onChanged` whenever another process may have changed one of the tables. Returns a
   * function that stops watching.
   */
  watch: (netns: NetnsHandle, tables: readonly NftTableName[], onChanged: () => void) =>
    monitorOf(netns).subscribeToTables((changes) => {
      const isForeign = ({ portId, table, family }: NftablesTableChange): boolean =>
        !ownPorts.has(portId) &&
        tables.some((own) => own.name === table && NFT_FAMILIES[own.family] === family);
      if (changes?.some(isForeign) ?? true) onChanged();
    }),

  /**
   * Returns a table's named counters.
   * @throws {SysError} If the netlink request fails.
   */
  readCounters: (netns: NetnsHandle, { family, name }: NftTableName) =>
    runInsideNetns(netns, () => readNftablesCounters(NFT_FAMILIES[family], name)),

  /**
   * Returns the packets that the rules have dropped, by reason.
   * @throws {SysError} If the netlink request fails.
   */
  countDrops: (netns: NetnsHandle) =>
    runInsideNetns(netns, () => sumNftablesCounters(TABLES_WITH_LOSSES)),

  /**
   * Returns the chains of all tables in all families.
   * @throws {SysError} If the netlink request fails.
   */
  listChains: (netns: NetnsHandle) => runInsideNetns(netns, listNftablesChains),

  /**
   * Looks up the rule that an nftrace event refers to. Returns the chain as `FAMILY TABLE CHAIN`,
   * and the rule in `nft` syntax.
   */
  async describeRule(netns: NetnsHandle, { family: number, table, chain, handle }: NftTraceEvent) {
    const family =
      Object.entries(NFT_FAMILIES).find(([, value]) => value === number)?.[0] ?? `${number}`;
    const place = `${family} ${table} ${chain}`;
    if (handle === null) return { chain: place, rule: null };
    // List the whole ruleset with `--terse`, which omits set elements. This is faster than listing
    // a single chain, for which `nft` would fetch all set elements in the table.
    const { stdout } = await runNft(netns, ['-t', '-a', 'list', 'ruleset']);
    const ruleset = `\n${stdout}`.split(`\ntable ${family} ${table} {`).at(-1) ?? '';
    const rules = ruleset.slice(ruleset.indexOf(`\n\tchain ${chain} {`)).split('\n');
    const mark = ` # handle ${handle}`;
    const rule = rules.find((line) => line.endsWith(mark) && line.startsWith('\t\t'));
    return { chain: place, rule: rule?.slice(0, -mark.length).trim() ?? `rule ${handle}` };
  },

  /**
   * Returns the rules of a chain, or an empty list if the chain does not exist.
   * @throws {SysError} If the netlink request fails.
   */
  readRules: (netns: NetnsHandle, { family, table, name }: NftChainName) =>
    runInsideNetns(netns, () =>
      readNftablesRules(NFT_FAMILIES[family as keyof typeof NFT_FAMILIES], table, name),
    ),
};

async function runNft(
  netns: NetnsHandle,
  args: readonly string[],
  input?: string,
): Promise<ProgramResult> {
  let portId = 0;
  try {
    return await runProgram({
      program: 'nft',
      args,
      netns,
      debianPackage: 'nftables',
      onStart: (pid) => {
        portId = pid;
        ownPorts.add(pid);
      },
      input,
    });
  } finally {
    monitorOf(netns).dispatchTableChanges();
    ownPorts.delete(portId);
  }
}

function nftError({ stderr, exitCode }: ProgramResult): WeaveError {
  // The first line of stderr gives the reason. The remaining lines quote the script.
  const reason = stderr.split('\n')[0] ?? '';
  return new WeaveError('nft-failed', `nft: ${reason === '' ? `exit ${exitCode}` : reason}`);
}
