/**
 * Packet-filter rules: written by the `nft` program in transactions, and read by netlink, as `nft`
 * also reads the elements of others' sets, which takes seconds if there are many. Source: nft(8).
 */

import { errorText, WeaveError } from '../../core/errors.js';
import { MULTICAST_NETWORK } from '../../core/host-cidr.js';
import { parseCidr } from '../../core/ip.js';
import { toIpv4Cidr } from '../../core/ipv4.js';
import { NETLINK_NETFILTER, NetfilterSocket } from '../../sys/netlink/netfilter-socket.js';
import {
  accept,
  arrivedOver,
  counter,
  drop,
  isInNetwork,
  isOfProtocol,
  NftablesBatch,
} from '../../sys/netlink/nftables-batch.js';
import { NftablesElements } from '../../sys/netlink/nftables-elements.js';
import { NftablesEvents } from '../../sys/netlink/nftables-events.js';
import { fingerprintTable, listChains, readRules } from '../../sys/netlink/nftables-listing.js';
import { withNetns } from '../../sys/netns.js';
import type { NetnsHandle, NftTool, TableName } from '../linux/host-modules.js';
import { insideNetns } from '../linux/inside-netns.js';
import { type ProgramResult, runProgram } from './run-program.js';

const MULTICAST = parseCidr(MULTICAST_NETWORK);
const IGMP = 2;
const NFPROTO_IPV4 = 2;
const NFPROTO_BRIDGE = 7;
/** Source: linux/netfilter.h. */
const FAMILIES = { inet: 1, ip: NFPROTO_IPV4, bridge: NFPROTO_BRIDGE, ip6: 10 } as const;

/** For what changes with each pod, in the namespace in which that happens. */
let elements: { readonly inode: number; readonly socket: NftablesElements } | null = null;

function elementsOf({ path, inode }: NetnsHandle): NftablesElements {
  if (elements !== null && elements.inode === inode) return elements.socket;
  if (elements !== null) ownPorts.delete(elements.socket.port);
  elements?.socket.close();
  const open = (): NftablesElements => new NftablesElements(NFPROTO_BRIDGE);
  elements = { inode, socket: path === null ? open() : withNetns(path, open) };
  ownPorts.add(elements.socket.port);
  return elements.socket;
}

/**
 * By which this process changes rules: its own sockets, and runs of `nft`, whose ports are their
 * process ids.
 */
const ownPorts = new Set<number>();
/** By namespace. */
const watched = new Map<number, ForeignChanges>();

interface Listener {
  readonly tables: readonly TableName[];
  readonly onTouched: () => void;
}

/** Tells what others change. A thread of the runtime's pool waits for the kernel. */
class ForeignChanges {
  readonly #listeners = new Set<Listener>();
  #events: NftablesEvents | null = null;
  #waiting: Promise<void> = Promise.resolve();

  /** @param netns of these changes. A handle that was used before may have been closed. */
  listen(netns: NetnsHandle, listener: Listener): () => Promise<void> {
    this.#listeners.add(listener);
    if (this.#events === null) {
      this.#events = insideNetns(netns, () => new NftablesEvents());
      void this.#follow(this.#events);
    }
    return async () => {
      if (!this.#listeners.delete(listener) || this.#listeners.size > 0) return;
      this.#events?.wake();
      await this.#waiting;
    };
  }

  async #follow(events: NftablesEvents): Promise<void> {
    while (this.#listeners.size > 0) {
      this.#waiting = events.wait();
      await this.#waiting;
      this.look();
    }
    this.#events = null;
    events.close();
  }

  /** All that has happened is told by now. */
  look(): void {
    const changes = this.#events?.take();
    if (changes === undefined) return;
    const foreign = changes?.filter(({ port }) => !ownPorts.has(port));
    const isOf = ({ tables }: Listener): boolean =>
      foreign === undefined ||
      tables.some(({ family, name }) =>
        foreign.some((change) => change.table === name && change.family === FAMILIES[family]),
      );
    for (const listener of [...this.#listeners].filter(isOf)) listener.onTouched();
  }
}

/** An error comes with the message that it is about, which is a rule at most. */
const ANSWER_BYTES = 8192;
const GUARD_HOOK = { hook: 1, priority: 0 } as const;

/** In the namespace of a workload, of which there are too many to keep sockets. */
function commit(netns: NetnsHandle, batch: NftablesBatch, what: string): void {
  const open = () => NetfilterSocket.open([], NETLINK_NETFILTER, ANSWER_BYTES);
  const socket = insideNetns(netns, open);
  try {
    batch.commit(socket, what);
  } catch (error) {
    throw new WeaveError('nft-failed', errorText(error), { cause: error });
  } finally {
    socket.close();
  }
}

export const nftTool: NftTool = {
  guardMulticast(netns, { table, chain: name, interfaceName, networks }): void {
    const chain = { table, name };
    const batch = new NftablesBatch(NFPROTO_IPV4).addTable(table);
    batch.addChain({ ...chain, ...GUARD_HOOK }).deleteRules(chain);
    // Queries for groups come from 0.0.0.0, and without them memberships end after some minutes.
    batch.addRule(chain, [...isOfProtocol(IGMP), accept]);
    const multicast = [
      ...isInNetwork('destination', toIpv4Cidr(MULTICAST)),
      ...arrivedOver(interfaceName),
    ];
    for (const network of networks) {
      batch.addRule(chain, [...multicast, ...isInNetwork('source', toIpv4Cidr(network)), accept]);
    }
    commit(netns, batch.addRule(chain, [...multicast, counter, drop]), `rules of ${name}`);
  },

  removeChain(netns, table, name): void {
    const chains = insideNetns(netns, listChains).filter(
      (chain) => chain.family === NFPROTO_IPV4 && chain.table === table,
    );
    const isThere = name === null || chains.some((chain) => chain.name === name);
    if (chains.length === 0 || !isThere) return;
    const batch = new NftablesBatch(NFPROTO_IPV4);
    // Somebody may have deleted it just now.
    if (name === null || chains.length === 1) batch.addTable(table).deleteTable(table);
    else batch.deleteRules({ table, name }).deleteChain({ table, name });
    commit(netns, batch, `removal from table ${table}`);
  },

  changeElements: (netns, { removed, added, hooks }) =>
    elementsOf(netns).change(removed, added, hooks),

  listElements: (netns, table, set) => elementsOf(netns).list(set, table),

  async apply(netns, script): Promise<void> {
    const result = await run(netns, ['-f', '-'], script);
    if (result.exitCode !== 0) throw failed(result);
  },

  fingerprint: (netns, tables) =>
    insideNetns(netns, () =>
      tables.map(({ family, name }) => fingerprintTable(FAMILIES[family], name)),
    ).join(''),

  watch: (netns, tables, onTouched) => {
    let changes = watched.get(netns.inode);
    if (changes === undefined) {
      changes = new ForeignChanges();
      watched.set(netns.inode, changes);
    }
    return changes.listen(netns, { tables, onTouched });
  },

  listChains: (netns) => insideNetns(netns, listChains),

  async describeRule(netns, { family: number, table, chain, handle }) {
    const family = Object.entries(FAMILIES).find(([, one]) => one === number)?.[0] ?? `${number}`;
    const place = `${family} ${table} ${chain}`;
    if (handle === null) return { chain: place, rule: null };
    // Of one chain, `nft` also reads the elements of all sets beside it.
    const { stdout } = await run(netns, ['-t', '-a', 'list', 'ruleset']);
    const ruleset = `\n${stdout}`.split(`\ntable ${family} ${table} {`).at(-1) ?? '';
    const rules = ruleset.slice(ruleset.indexOf(`\n\tchain ${chain} {`)).split('\n');
    const mark = ` # handle ${handle}`;
    const rule = rules.find((line) => line.endsWith(mark) && line.startsWith('\t\t'));
    return { chain: place, rule: rule?.slice(0, -mark.length).trim() ?? `rule ${handle}` };
  },

  readRules: (netns, { family, table, name }) =>
    insideNetns(netns, () => readRules(FAMILIES[family as keyof typeof FAMILIES], table, name)),
};

async function run(
  netns: NetnsHandle,
  args: readonly string[],
  input?: string,
): Promise<ProgramResult> {
  let port = 0;
  try {
    return await runProgram({
      program: 'nft',
      args,
      netns,
      debianPackage: 'nftables',
      onStart: (pid) => {
        port = pid;
        ownPorts.add(pid);
      },
      ...(input === undefined ? {} : { input }),
    });
  } finally {
    for (const changes of watched.values()) changes.look();
    ownPorts.delete(port);
  }
}

function failed({ stderr, exitCode }: ProgramResult): WeaveError {
  // The first line has the reason; below it the program quotes the script.
  const reason = stderr.split('\n')[0] ?? '';
  return new WeaveError('nft-failed', `nft: ${reason === '' ? `exit ${exitCode}` : reason}`);
}
