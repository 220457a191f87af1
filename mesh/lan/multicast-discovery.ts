/**
 * Discovers routers on the local network. This sans-IO state machine sends multicast announcements
 * for this router. When it receives an announcement from a router that is not in the mesh yet, it
 * asks the dialer to connect to that router.
 */
import { errorCode } from '../../lib/core/errors.ts';
import { formatEndpoint, type Ip } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import { LAN_TARGET_PREFIX, type ResolvedTarget } from '../dial/configured-peers.ts';
import { decodeLanAnnouncement, encodeLanAnnouncement } from './lan-announcement.ts';

export interface MulticastDiscoveryOptions {
  readonly name: PeerName;
  /** TCP port on which this router accepts connections. */
  readonly port: number;
  /** The secret HMAC key from `deriveLanAnnouncementKey`. */
  readonly hmacKey: Uint8Array;
}

export interface MulticastDiscoveryDeps {
  readonly random: Random;
  /** Whether a peer is already in the mesh. */
  readonly isKnown: (peer: PeerName) => boolean;
}

export type MulticastDiscoveryAction =
  | { readonly type: 'announce'; readonly bytes: Uint8Array }
  | { readonly type: 'connect'; readonly item: ResolvedTarget }
  /** Asks the caller to stop dialling the target that `text` identifies. */
  | { readonly type: 'forget'; readonly text: string };

const INTERVAL_MS = 10_000;
/**
 * Interval between the first few announcements. It is shorter than the regular interval, so that a
 * new router joins quickly.
 */
const FIRST_INTERVAL_MS = 1_000;
const FIRST_COUNT = 3;
/** How long a silent neighbour is remembered. This tolerates three lost announcements in a row. */
const EXPIRY_MS = 3.5 * INTERVAL_MS;
/**
 * A router sends the same announcement from each of its addresses. Copies that arrive within this
 * time are accepted as additional addresses of the sender. Later copies are treated as replays.
 */
const SAME_WITHIN_MS = 1_000;
/** Maximum number of neighbours remembered. On a larger network, gossip finds the rest. */
const MAX_NEIGHBOURS = 1_024;
/** Maximum number of addresses per neighbour. */
const MAX_IPS = 8;
/** Maximum number of datagrams processed per second, because each one costs an HMAC. */
const MAX_PER_SECOND = 500;

interface DiscoveredRouter {
  /**
   * The sender's timestamp in its latest announcement. Older announcements are treated as replays.
   */
  lastAnnouncementTimestampMs: number;
  /** Local time at which the latest announcement was received. */
  heardAtMs: number;
  /**
   * Source addresses of the announcements, usually one per family. The list holds at most MAX_IPS
   * entries.
   */
  ips: readonly Ip[];
  /**
   * The string that identifies this neighbour in the dialer's list of targets. It is null if the
   * neighbour is already in the mesh and need not be dialled.
   */
  dialTarget: string | null;
}

/** Returns true if a target came from multicast discovery. Such targets are not persisted. */
export const isLanDiscoveredTarget = (text: string): boolean => text.startsWith(LAN_TARGET_PREFIX);

export class MulticastDiscovery {
  readonly #options: MulticastDiscoveryOptions;
  readonly #deps: MulticastDiscoveryDeps;
  /** Discovered routers by peer name. The map holds at most MAX_NEIGHBOURS entries. */
  readonly #neighbours = new Map<PeerName, DiscoveredRouter>();
  #actions: MulticastDiscoveryAction[] = [];
  #announcementCount = 0;
  #announceAtMs: number;
  #rateLimitWindow = { startMs: 0, count: 0 };
  readonly counters = {
    'lan-announced': 0,
    'lan-heard': 0,
    'lan-refused': 0,
    'lan-other-password': 0,
    'lan-repeated': 0,
    'lan-too-many': 0,
  };

  constructor(options: MulticastDiscoveryOptions, deps: MulticastDiscoveryDeps, nowMs: number) {
    this.#options = options;
    this.#deps = deps;
    this.#announceAtMs = nowMs;
  }

  nextTimeoutMs(): number {
    return this.#announceAtMs;
  }

  /**
   * Sends an announcement if one is due.
   * @param wallMs The wall clock time, in milliseconds since the Unix epoch.
   */
  handleTimeout(nowMs: number, wallMs: number): void {
    if (nowMs < this.#announceAtMs) return;
    const { name, port, hmacKey } = this.#options;
    const bytes = encodeLanAnnouncement({ name, port, atMs: Math.floor(wallMs) }, hmacKey);
    this.#actions.push({ type: 'announce', bytes });
    this.#announcementCount += 1;
    this.counters['lan-announced'] += 1;
    const interval = this.#announcementCount < FIRST_COUNT ? FIRST_INTERVAL_MS : INTERVAL_MS;
    this.#announceAtMs = nowMs + interval * (0.8 + 0.4 * this.#deps.random.float());
    this.#expire(nowMs);
  }

  /**
   * Processes a received announcement. The same announcement arrives several times, once from each
   * of the sender's addresses.
   */
  handleDatagram(bytes: Uint8Array, source: Ip, nowMs: number): void {
    if (!this.#withinRateLimit(nowMs)) return;
    let announcement: ReturnType<typeof decodeLanAnnouncement>;
    try {
      announcement = decodeLanAnnouncement(bytes, this.#options.hmacKey);
    } catch (error) {
      const isOther = errorCode(error) === 'announcement-password';
      this.counters[isOther ? 'lan-other-password' : 'lan-refused'] += 1;
      return;
    }
    const { name, port, atMs } = announcement;
    if (name === this.#options.name) return;
    const neighbour = this.#neighbours.get(name) ?? {
      lastAnnouncementTimestampMs: -1,
      heardAtMs: nowMs,
      ips: [],
      dialTarget: null,
    };
    const isKnownIp = neighbour.ips.includes(source);
    const isSame =
      atMs === neighbour.lastAnnouncementTimestampMs &&
      nowMs - neighbour.heardAtMs <= SAME_WITHIN_MS;
    const isAdditionalAddress = isSame && !isKnownIp && neighbour.ips.length < MAX_IPS;
    if (atMs <= neighbour.lastAnnouncementTimestampMs && !isAdditionalAddress) {
      this.counters['lan-repeated'] += 1;
      return;
    }
    if (!this.#neighbours.has(name) && this.#neighbours.size >= MAX_NEIGHBOURS) {
      this.counters['lan-too-many'] += 1;
      return;
    }
    this.counters['lan-heard'] += 1;
    this.#neighbours.set(name, neighbour);
    neighbour.lastAnnouncementTimestampMs = atMs;
    neighbour.heardAtMs = nowMs;
    if (isAdditionalAddress) neighbour.ips = [...neighbour.ips, source];
    else if (!isKnownIp) neighbour.ips = [source];
    const { ips } = neighbour;
    const first = formatEndpoint({ ip: ips[0] ?? source, port });
    const text = this.#deps.isKnown(name) ? null : `${LAN_TARGET_PREFIX}${first}`;
    if (neighbour.dialTarget !== null && neighbour.dialTarget !== text) this.#forget(neighbour);
    if (text === null || (neighbour.dialTarget === text && !isAdditionalAddress)) return;
    neighbour.dialTarget = text;
    // Omit the port if the discovered router uses the same port as this one. The dialer then treats
    // an inbound connection from that host as sufficient, and does not open a second connection.
    const isLocalPort = port === this.#options.port;
    this.#actions.push({ type: 'connect', item: { text, ips, port: isLocalPort ? null : port } });
  }

  pollAction(): MulticastDiscoveryAction | null {
    return this.#actions.shift() ?? null;
  }

  #withinRateLimit(nowMs: number): boolean {
    if (nowMs - this.#rateLimitWindow.startMs >= 1_000)
      this.#rateLimitWindow = { startMs: nowMs, count: 0 };
    this.#rateLimitWindow.count += 1;
    if (this.#rateLimitWindow.count <= MAX_PER_SECOND) return true;
    this.counters['lan-too-many'] += 1;
    return false;
  }

  #expire(nowMs: number): void {
    for (const [name, neighbour] of this.#neighbours) {
      if (nowMs - neighbour.heardAtMs < EXPIRY_MS) continue;
      if (neighbour.dialTarget !== null) this.#forget(neighbour);
      this.#neighbours.delete(name);
    }
  }

  #forget(neighbour: DiscoveredRouter): void {
    const { dialTarget } = neighbour;
    neighbour.dialTarget = null;
    // A router that has taken a new peer name is listed twice until its old name expires.
    if (
      dialTarget === null ||
      this.#neighbours.values().some((other) => other.dialTarget === dialTarget)
    )
      return;
    this.#actions.push({ type: 'forget', text: dialTarget });
  }
}
