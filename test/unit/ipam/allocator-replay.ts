/**
 * Replays events recorded from Weave Net 2 on v3 allocators, and compares the results step by step.
 */
import assert from 'node:assert/strict';
import { Allocator } from '../../../ipam/allocator.ts';
import type { IpamAction, IpamPeerInfo, IpamSnapshot } from '../../../ipam/allocator-types.ts';
import {
  decodeIpamState,
  decodeIpamUnicast,
  encodeIpamState,
  encodeIpamUnicast,
} from '../../../ipam/peers/message-codec.ts';
import {
  formatIpv4,
  formatIpv4Cidr,
  type Ipv4,
  parseIpv4,
  parseIpv4Cidr,
} from '../../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import { WorkloadRegistry } from '../../../workloads/registry/workload-registry.ts';
import { SeededRandom } from '../../sim/world/seeded-random.ts';
import { LEGACY_IPAM_TUNING } from '../../support/legacy-ipam-tuning.ts';
import { type RangeVector, type RingVector, rangeFromVector } from './ring/ring-vectors.ts';
import {
  type GossipStateVector,
  gossipStateFromVector,
  gossipStateToVector,
} from './state-text.ts';

export interface RecordedMessage {
  readonly id: number;
  readonly to: string;
  readonly type?: string;
  readonly range?: RangeVector;
  readonly state?: GossipStateVector;
}

export interface RecordedStep {
  readonly event: string;
  readonly peer: string;
  readonly sent?: readonly RecordedMessage[];
  readonly completed?: readonly {
    readonly op: string;
    readonly address?: string;
    readonly error?: string;
  }[];
  readonly after?: {
    readonly owned: Readonly<Record<string, { cidrs: string[]; is_container: boolean }>>;
    readonly ring?: RingVector;
    readonly space_owned_ranges: readonly RangeVector[];
    readonly num_free: number;
    readonly pending_allocates: number;
    readonly pending_claims: number;
    readonly awaiting_consensus: boolean;
  };
  readonly [key: string]: unknown;
}

export interface RecordedScenario {
  readonly name: string;
  readonly steps: readonly RecordedStep[];
}

interface Host {
  readonly allocator: Allocator;
  /**
   * Decides when a workload's addresses are released. In Weave Net 2 the allocator does this
   * itself.
   */
  readonly book: WorkloadRegistry;
  readonly dead: Set<string>;
  /** Descriptions of pending requests, as written in the recording, keyed by request ID. */
  readonly ops: Map<number, string>;
  unreachable: boolean;
}

function applyRegistryActions({ allocator, book }: Host, nowMs: number): void {
  for (let action = book.pollAction(); action !== null; action = book.pollAction()) {
    if (action.type === 'ended') allocator.cancelRequestsFor(action.id, nowMs);
    if (action.type === 'release-addresses') allocator.handleWorkloadRemoved(action.id, nowMs);
  }
}

export class AllocatorReplay {
  readonly #hosts = new Map<string, Host>();
  readonly #stored = new Map<string, IpamSnapshot>();
  readonly #messages = new Map<number, RecordedMessage>();
  #unreachable: readonly string[] = [];
  #nowMs = 1000;

  /** Runs one recorded step and returns the differences from the recording. */
  step(step: RecordedStep): string[] {
    const text = (key: string): string => step[key] as string;
    for (const message of step.sent ?? []) this.#messages.set(message.id, message);
    if (step.event === 'network') {
      this.#unreachable = step['unreachable'] as string[];
      return [];
    }
    if (step.event === 'stop') {
      this.#hosts.delete(step.peer);
      return [];
    }
    if (step.event === 'start') this.#start(step);
    const host = this.#hosts.get(step.peer) as Host;
    const failure = step.event === 'start' ? undefined : this.#run(host, step, text);
    return this.#compare(host, step, failure);
  }

  #start(step: RecordedStep): void {
    const options = step['options'] as {
      nickname: string;
      observer: boolean;
      quorum: number;
      seed: string[];
      uid: string;
      universe: string;
    };
    const localPeer = parsePeerName(step.peer);
    const peers = 2 * options.quorum - 1;
    const dead = new Set<string>();
    const book = new WorkloadRegistry([], {
      containerState: () => null,
      engineOf: () => null,
      namespaceExists: (id) => !dead.has(id),
    });
    const allocator = new Allocator(
      {
        localPeer,
        nickname: options.nickname,
        uid: BigInt(options.uid),
        universe: parseIpv4Cidr(options.universe),
        defaultSubnet: parseIpv4Cidr(options.universe),
        init: options.observer
          ? { mode: 'observer' }
          : options.seed.length > 0
            ? { mode: 'seed', peers: options.seed.map(parsePeerName) }
            : { mode: 'consensus', peers },
        reclaimAfterMs: null,
      },
      {
        random: new SeededRandom(1),
        mesh: {
          peers: () => this.#peersSeenBy(localPeer),
          uidOf: () => 0n,
          isReachable: (peer) => this.#isReachable(peer),
          targetCount: () => 0,
          isCloned: () => false,
          isAbsenceExpected: () => false,
          admitsLegacyPeers: () => true,
        },
        hasWorkloadExited: (ident) => book.isResting(ident),
      },
      LEGACY_IPAM_TUNING,
    );
    this.#hosts.set(step.peer, { allocator, book, dead, ops: new Map(), unreachable: false });
    const restores = step['data'] !== 'empty';
    const snapshot = restores ? (this.#stored.get(text(step['data'], step.peer)) ?? null) : null;
    const outcome = allocator.start(snapshot, [], this.#nowMs);
    for (const { ident, watched } of allocator.list()) if (watched) book.expectWorkload(ident);
    assert.equal(outcome === 'restored', step['loaded_persisted']);
  }

  #peersSeenBy(_peer: PeerName): IpamPeerInfo[] {
    return [...this.#hosts.keys()]
      .map(parsePeerName)
      .filter((name) => this.#isReachable(name))
      .map((name) => ({ name, nickname: '' }));
  }

  #isReachable(peer: PeerName): boolean {
    const name = formatPeerName(peer);
    return this.#hosts.has(name) && !this.#unreachable.includes(name);
  }

  #run(host: Host, step: RecordedStep, text: (key: string) => string): string | undefined {
    const { allocator, ops } = host;
    const ident = text('ident');
    const now = this.#nowMs;
    switch (step.event) {
      case 'allocate': {
        // The allocator is never called for a client that has already disconnected.
        if (step['client_gone'] === true) return undefined;
        const subnet = parseIpv4Cidr(text('subnet'));
        const watched = step['is_container'] as boolean;
        if (watched) host.book.expectWorkload(ident);
        const id = allocator.allocate({ ident, subnet, watched }, now);
        ops.set(id, `allocate ${ident}`);
        return undefined;
      }
      case 'claim': {
        const cidr = parseIpv4Cidr(text('cidr'));
        const watched = step['is_container'] as boolean;
        const optimistic = step['no_error_on_unknown'] as boolean;
        const op = `claim ${ident} ${text('cidr')}`;
        if (watched) host.book.expectWorkload(ident);
        ops.set(allocator.claim({ ident, cidr, watched, optimistic }, now), op);
        return undefined;
      }
      case 'prime':
        ops.set(allocator.prime(now), 'prime');
        return undefined;
      case 'lookup':
        assert.deepEqual(
          allocator.lookup(ident, parseIpv4Cidr(text('subnet'))).map(formatIpv4Cidr),
          step['cidrs'],
        );
        return undefined;
      case 'free':
        return errorOf(() => allocator.free(ident, parseIpv4(text('address')), now));
      case 'delete':
        return errorOf(() => allocator.freeAll(ident, now));
      case 'tick': {
        this.#nowMs += 1000 * ((step['clock_advanced_s'] as number) || 0);
        const dueMs = allocator.nextTimeoutMs();
        if (dueMs !== Infinity) this.#nowMs = Math.max(this.#nowMs, dueMs);
        host.book.handleLivenessCheck(new Set(), this.#nowMs);
        applyRegistryActions(host, this.#nowMs);
        allocator.handleTimeout(this.#nowMs);
        return undefined;
      }
      case 'receive':
        return this.#receive(allocator, step);
      case 'receive_periodic': {
        const state = gossipStateFromVector(step['state'] as GossipStateVector);
        return errorOf(() => allocator.onGossip(encodeIpamState(state), from(step), now));
      }
      case 'container_died':
      case 'container_started':
      case 'container_destroyed': {
        const kind = step.event.slice('container_'.length) as 'died' | 'started' | 'destroyed';
        if (kind === 'started') host.dead.delete(ident);
        else host.dead.add(ident);
        host.book.handleContainer({ kind, id: ident }, now);
        applyRegistryActions(host, now);
        return undefined;
      }
      case 'prune_owned':
        for (const other of allocator.list()) {
          const isRunning = (step['running'] as string[]).includes(other.ident);
          if (!isRunning) allocator.handleWorkloadRemoved(other.ident, now);
        }
        return undefined;
      case 'rmpeer':
        ops.set(
          allocator.takeOver(text('who'), { force: true, isDeleted: true }, now),
          `rmpeer ${text('who')}`,
        );
        return undefined;
      case 'peer_gone':
        allocator.handlePeersChanged(now);
        return undefined;
      case 'shutdown':
        allocator.leave(now);
        return undefined;
      default:
        throw new Error(`unknown event ${step.event}`);
    }
  }

  #receive(allocator: Allocator, step: RecordedStep): string | undefined {
    const message = this.#messages.get(step['message'] as number) as RecordedMessage;
    const { state, range } = message;
    const source = from(step);
    if (message.to === '*') {
      const payload = encodeIpamState(gossipStateFromVector(state as GossipStateVector));
      return errorOf(() => allocator.onGossipBroadcast(payload, source, this.#nowMs));
    }
    const payload =
      state !== undefined
        ? encodeIpamUnicast({ type: 'ring-update', state: gossipStateFromVector(state) })
        : encodeIpamUnicast({
            type: message.type === 'space_request' ? 'space-request' : 'denied',
            range: rangeFromVector(range as RangeVector),
          });
    return errorOf(() => allocator.onGossipUnicast(payload, source, this.#nowMs));
  }

  #compare(host: Host, step: RecordedStep, failure: string | undefined): string[] {
    const { sent: all, completed, snapshot } = drain(host);
    // Ignore the state messages that are sent to detect v3 peers. Legacy peers treat them as ring
    // updates.
    const isGreeting = (line: string): boolean =>
      step.event === 'tick' && /^[0-9a-f:]+ state/.test(line);
    const sent = all.filter((line) => !isGreeting(line));
    if (snapshot !== null) this.#stored.set(step.peer, snapshot);
    const { allocator } = host;
    const status = allocator.status(this.#nowMs);
    const differences: string[] = [];
    const check = (what: string, actual: unknown, expected: unknown): void => {
      const a = JSON.stringify(actual);
      const b = JSON.stringify(expected);
      if (a !== b) differences.push(`${what}: ${a} instead of ${b}`);
    };
    check('error', failure, step['error']);
    check(
      'completed',
      completed.filter((line) => !line.startsWith('rmpeer')),
      step['client_gone'] === true
        ? []
        : (step.completed ?? []).map(({ op, address, error }) => showResult(op, error ?? address)),
    );
    // Ignore duplicates, because this allocator coalesces the broadcasts caused by one event.
    const distinct = (lines: readonly string[]): string[] => [...new Set(lines)].sort();
    check('sent', distinct(sent), distinct((step.sent ?? []).map(showSent)));
    const { after } = step;
    if (after === undefined) return differences;
    const owned = allocator.list().map(({ ident, watched, cidrs }) => {
      return `${ident} ${watched} ${cidrs.map(formatIpv4Cidr).join(' ')}`;
    });
    const expected = Object.entries(after.owned).map(
      ([ident, { cidrs, is_container: watched }]) => {
        return `${ident} ${watched} ${cidrs.join(' ')}`;
      },
    );
    check('owned', owned.sort(), expected.sort());
    const ring = status.entries.map((e) => `${formatIpv4(e.token)} ${e.peer} v${e.version}`);
    const expectedRing = (after.ring?.entries ?? []).map(
      ({ token, peer, version }) => `${token} ${parsePeerName(peer)} v${version}`,
    );
    check('ring', ring, expectedRing);
    const free = status.owners.find(({ peer }) => peer === parsePeerName(step.peer))?.free ?? 0;
    check('free', free, after.num_free);
    check('allocates', status.pendingAllocates.length, after.pending_allocates);
    check('claims', status.pendingClaims.length, after.pending_claims);
    check('awaiting', status.vote !== null, after.awaiting_consensus);
    return differences;
  }
}

const text = (value: unknown, fallback: string): string =>
  typeof value === 'string' && value.includes(':') ? value : fallback;

const from = (step: RecordedStep): PeerName => parsePeerName(step['from'] as string);

function errorOf(run: () => unknown): string | undefined {
  try {
    run();
  } catch (error) {
    return (error as Error).message;
  }
  return undefined;
}

const showResult = (op: string, result: string | undefined): string =>
  result === undefined ? op : `${op}: ${result}`;

/** Formats gossip state for comparison, omitting timestamps and normalising the order of values. */
function showState(state: GossipStateVector): string {
  const paxos = state.paxos?.map((entry) => ({
    ...entry,
    accepted_val: {
      ...entry.accepted_val,
      value_sorted: [...new Set(entry.accepted_val.value_sorted)].sort(),
    },
  }));
  paxos?.sort((a, b) => `${a.node.name}${a.node.uid}`.localeCompare(`${b.node.name}${b.node.uid}`));
  const entries = state.ring?.entries.map(
    ({ token, peer, version, free }) => `${token} ${peer} v${version} f${free}`,
  );
  const names = Object.entries(state.nicknames).sort(([a], [b]) => (a < b ? -1 : 1));
  return JSON.stringify({ names, paxos: sortKeys(paxos ?? null), entries });
}

function sortKeys(value: unknown): unknown {
  return JSON.parse(
    JSON.stringify(value, (_key, inner: unknown) =>
      inner !== null && typeof inner === 'object' && !Array.isArray(inner)
        ? Object.fromEntries(Object.entries(inner).sort(([a], [b]) => (a < b ? -1 : 1)))
        : inner,
    ),
  );
}

function showSent({ to, type, range, state }: RecordedMessage): string {
  if (range !== undefined) return `${to} ${type} ${range.join(' ')}`;
  return `${to} state ${showState(state as GossipStateVector)}`;
}

function drain(host: Host): {
  sent: string[];
  completed: string[];
  snapshot: IpamSnapshot | null;
} {
  const sent: string[] = [];
  const completed: string[] = [];
  let snapshot: IpamSnapshot | null = null;
  for (
    let action: IpamAction | null = host.allocator.pollAction();
    action !== null;
    action = host.allocator.pollAction()
  ) {
    switch (action.type) {
      case 'persist':
        snapshot = action.change.snapshot();
        break;
      case 'broadcast': {
        const [payload] = action.data.encode();
        sent.push(
          `* state ${showState(gossipStateToVector(decodeIpamState(payload as Uint8Array)))}`,
        );
        break;
      }
      case 'unicast':
        sent.push(showUnicast(formatPeerName(action.destination), action.payload));
        break;
      case 'complete': {
        const op = host.ops.get(action.id) ?? 'allocate';
        const { result } = action;
        if (result.status === 'failed') completed.push(showResult(op, result.text));
        else if (result.request !== 'allocate') completed.push(op);
        else completed.push(showResult(op, formatIpv4(result.cidr.address)));
      }
    }
  }
  return { sent, completed, snapshot };
}

function showUnicast(to: string, payload: Uint8Array): string {
  const message = decodeIpamUnicast(payload);
  if (message === null) return `${to} nothing`;
  if (message.type === 'ring-update')
    return `${to} state ${showState(gossipStateToVector(message.state))}`;
  if (message.type === 'handshake') return `${to} handshake`;
  const type = message.type === 'denied' ? 'space_request_denied' : 'space_request';
  const { start, end } = message.range;
  return `${to} ${type} ${formatIpv4(start as Ipv4)} ${formatIpv4((end % 2 ** 32) as Ipv4)}`;
}
