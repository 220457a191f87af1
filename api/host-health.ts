/**
 * What state each host of the network is in, as the router that was asked sees it. `weave doctor`,
 * `weave top`, the status page and the metrics all judge by this, so they can't disagree.
 */
import { formatDuration } from '../core/duration.js';
import { hostOf } from '../core/target-address.js';
import { explainFault, faultOf, type Standing } from './faults.js';
import type { Report, ReportConnection, ReportExtras } from './report.js';

export const HOST_STATES = [
  /** The host that was asked. */
  'self',
  'connected',
  /** Connected, but in plain text. */
  'unencrypted',
  /** Without a connection of our own: other hosts forward its frames. */
  'relayed',
  /** Connected, but packets take long. */
  'slow',
  /** Connected, but packets get lost. */
  'lossy',
  /** The first attempt has no result yet. */
  'connecting',
  /** No router runs there: no fault if it was stopped in order less than an hour ago. */
  'stopped',
  'unreachable',
] as const;
export type HostState = (typeof HOST_STATES)[number];

/** From good to bad. */
export const LEVELS = ['ok', 'warning', 'fault'] as const;
export type Level = (typeof LEVELS)[number];

interface Judgement {
  readonly state: HostState;
  readonly level: Level;
  /** What is wrong, a sentence without full stop; empty: nothing. */
  readonly fault: string;
  /** A command, or what else to do. */
  readonly fix: string | null;
}

export interface JudgedHost extends Judgement {
  /** Peer name; null: no router has answered yet at the address of `connection`. */
  readonly name: string | null;
  /** Without a name: the address. */
  readonly nickname: string;
  /** Place in `Router.Connections` and `WeaveNet.Connections`; null: there is none. */
  readonly connection: number | null;
}

type Extra = ReportExtras['Connections'][number];

/** Probes lost that are no accident any more, and how many make a figure. */
const LOSS_PERCENT = 5;
/** Fewer lost probes are one interruption of some seconds. */
const MIN_LOST = 4;
const MIN_PROBES = 10;
/** Conversations suffer if each direction takes more than 150 ms. Source: ITU-T G.114. */
const SLOW_MS = 300;

/** `node-9` before `node-10`. */
export const { compare: compareNames } = new Intl.Collator('en', { numeric: true });

const ok = (state: HostState): Judgement => ({ state, level: 'ok', fault: '', fix: null });

/** This host first, then by nickname; addresses where no router has answered come last. */
export function judgeHosts(report: Report): JudgedHost[] {
  const { Router: router, WeaveNet: own } = report;
  const connections = new Connections(report);
  // A router that has just started hasn't seen those that are off.
  const known = new Map(own?.Members?.Hosts.map(({ Peer, NickName }) => [Peer, NickName]));
  const routes = new Map((router.UnicastRoutes ?? []).map(({ Dest, Via }) => [Dest, Via]));
  const judge = (name: string, nickname: string, absentSeconds: number | null): JudgedHost => {
    const connection = connections.to(name);
    const address = () => (connection === null ? '' : connections.addressOf(connection));
    const host = { name, nickname: nickname || known.get(name) || address() || name, connection };
    if (name === router.Name) return { ...host, ...ok('self') };
    const direct = connection === null ? null : connections.judge(connection);
    if (direct !== null && connections.isEstablished(connection)) return { ...host, ...direct };
    // Through NAT, without a connection.
    if (routes.get(name) === name) return { ...host, ...ok('connected') };
    // Data passes: a missing direct connection is no fault, as behind NATs.
    if (routes.has(name)) return { ...host, ...ok('relayed') };
    return { ...host, ...judgeAbsence(direct, absentSeconds) };
  };
  const peers = router.Peers ?? [];
  const present = new Set(peers.map(({ Name }) => Name));
  const hosts = [
    ...peers.map(({ Name, NickName }) => judge(Name, NickName, null)),
    // The topology forgets at once who can't be reached. The owner of addresses isn't forgotten.
    ...(own?.Ipam?.Owners ?? [])
      .filter(({ Peer, Reachable }) => !Reachable && !present.has(Peer))
      .map(({ Peer, NickName, UnreachableSeconds, Stopped }) => {
        const host = judge(Peer, NickName, UnreachableSeconds);
        // Unless it answers, if only to refuse us.
        const isStopped = Stopped && (host.connection === null || host.state === 'stopped');
        return isStopped ? { ...host, ...ok('stopped') } : host;
      }),
  ]
    // That was intended. It may still call.
    .filter(({ connection }) => !connections.isRemoved(connection))
    .sort(
      (a, b) =>
        Number(b.state === 'self') - Number(a.state === 'self') ||
        compareNames(a.nickname, b.nickname) ||
        compareNames(`${a.name}`, `${b.name}`),
    );
  const namesakes = new Set(
    hosts.flatMap(({ level, nickname }) => (level === 'ok' ? nickname : [])),
  );
  const withRemedy = (host: JudgedHost): JudgedHost => {
    if (host.level !== 'fault' || host.fix !== null || !namesakes.has(host.nickname)) return host;
    const { text, fix } = faultOf('namesake');
    return { ...host, fault: `${host.fault}; ${text}`, fix: fix(host.name ?? '', 0, 'connected') };
  };
  return [
    ...hosts.map(withRemedy),
    ...connections.toStrangers(new Set(hosts.map(({ name }) => name))),
  ];
}

/** @param seconds null: not known */
function judgeAbsence(direct: Judgement | null, seconds: number | null): Judgement {
  if (direct?.state === 'stopped' && direct.level === 'ok') return direct;
  const since = seconds === null ? '' : ` for ${formatDuration(1000 * seconds)}`;
  const base = { state: 'unreachable', level: 'fault', fix: null } as const;
  if (direct !== null && seconds === null) return direct;
  if (direct?.level !== 'fault') return { ...base, fault: `unreachable${since}` };
  return { ...direct, fault: `unreachable${since}: ${direct.fault}` };
}

export function standingOf({ Router: router, WeaveNet: own }: Report): Standing {
  if (router.Connections?.some(({ State }) => State === 'established')) return 'connected';
  const members = own?.Members?.Hosts.filter(({ HasLeft }) => !HasLeft);
  return (members ?? own?.Ipam?.Owners ?? []).length > 1 ? 'cut off' : 'new';
}

/** Those of the router that was asked. */
class Connections {
  readonly #connections: readonly ReportConnection[];
  readonly #extras: readonly Extra[];
  readonly #hasPassword: boolean;
  readonly #standing: Standing;
  readonly #byPeer = new Map<string, number>();

  constructor(report: Report) {
    const { Router: router, WeaveNet: own } = report;
    this.#connections = router.Connections ?? [];
    this.#hasPassword = router.Encryption;
    // Both lists have the same order.
    this.#extras = own?.Connections ?? [];
    this.#standing = standingOf(report);
    for (const [index, { Peer }] of this.#extras.entries()) {
      if (Peer === null || Peer === undefined) continue;
      // A failed attempt may lead to another address of a peer that is connected.
      if (!this.#byPeer.has(Peer) || this.isEstablished(index)) this.#byPeer.set(Peer, index);
    }
  }

  to(peer: string): number | null {
    return this.#byPeer.get(peer) ?? null;
  }

  addressOf(index: number): string {
    return hostOf(this.#connections[index]?.Address ?? '');
  }

  isEstablished(index: number | null): boolean {
    return index !== null && this.#connections[index]?.State === 'established';
  }

  /** `weave remove` has shut out the other end. */
  isRemoved(index: number | null): boolean {
    return index !== null && this.#extras[index]?.ErrorCode === 'peer-removed';
  }

  judge(index: number): Judgement {
    const connection = this.#connections[index] as ReportConnection;
    const extra = this.#extras[index];
    if (connection.State === 'established') return judgePath(connection, extra, this.#hasPassword);
    if (connection.State === 'stopped') {
      // It runs again if it calls, even if the call fails.
      const call = this.#connections.findIndex(
        ({ Outbound, Address }) => !Outbound && hostOf(Address) === hostOf(connection.Address),
      );
      return call < 0 ? ok('stopped') : this.judge(call);
    }
    const { fault, fix } = explainFault(connection, extra, this.#standing);
    if (connection.State === 'connecting' || connection.State === 'waiting') {
      return { state: 'connecting', level: 'warning', fault: 'not connected yet', fix: null };
    }
    const isStopped = extra?.ErrorCode === 'tcp-econnrefused';
    return { state: isStopped ? 'stopped' : 'unreachable', level: 'fault', fault, fix };
  }

  /**
   * With peers that are not among these hosts, or not known. Only those that this host calls:
   * anybody may call it in vain, such as a host that was removed.
   */
  toStrangers(hosts: ReadonlySet<string | null>): JudgedHost[] {
    return this.#connections.flatMap(({ Outbound, Address }, connection) => {
      const { Peer: name = null, NickName = '', ErrorCode } = this.#extras[connection] ?? {};
      // One list of peers serves all hosts, so it may name this one.
      if (name === null && ErrorCode === 'connected-to-self') return [];
      if (!Outbound || this.isRemoved(connection) || (name !== null && hosts.has(name))) return [];
      return [{ name, nickname: NickName || Address, connection, ...this.judge(connection) }];
    });
  }
}

/** A connection that carries data. */
function judgePath(
  { Address, Attrs }: ReportConnection,
  extra: Extra | undefined,
  hasPassword: boolean,
): Judgement {
  const {
    Milliseconds: ms = null,
    LossPercent: loss = 0,
    Probes: probes = 0,
  } = extra?.RoundTrip ?? {};
  const poor = (state: 'lossy' | 'slow', figure: string): Judgement => {
    const { text, fix } = faultOf(state);
    const remedy = fix(hostOf(Address), 0, 'connected');
    return { state, level: 'warning', fault: `${figure} ${text}`, fix: remedy };
  };
  const isCertain = probes >= MIN_PROBES && Math.round((probes * loss) / 100) >= MIN_LOST;
  if (isCertain && loss >= LOSS_PERCENT) return poor('lossy', `${loss} %`);
  if (ms !== null && ms >= SLOW_MS) return poor('slow', `${Math.round(ms)} ms`);
  return ok(isPlain(Attrs, hasPassword) ? 'unencrypted' : 'connected');
}

/**
 * Whether data passes unencrypted, as between trusted subnets. The overlay says so once it knows
 * the MTU; until then it is as the network has it.
 */
export const isPlain = (attributes: ReportConnection['Attrs'], hasPassword: boolean): boolean =>
  attributes?.['encrypted'] !== true && (attributes?.['mtu'] !== undefined || !hasPassword);
