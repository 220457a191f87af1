/**
 * Publishes this router's version, its start time, the host's boot ID, and the names of any bridge
 * ports that are part of a forwarding loop. It also collects the same from other routers.
 *
 * Each router publishes one record in the replicated record store. The record begins with the start
 * time in Unix seconds, as a 6-byte big-endian integer. The rest is UTF-8 text: the version
 * followed by the bridge port names and `boot:ID`, separated by spaces. A port name has no colon.
 */
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { ByteReader, ByteWriter, decodeUtf8, encodeUtf8 } from '../../lib/core/bytes.ts';
import type { Clock } from '../../lib/core/clock.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { toSafeWord } from '../../lib/core/untrusted-text.ts';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../../mesh/records/signed-record.ts';

const MAX_TEXT_CHARS = 40;
const MAX_PORTS = 4;
const BOOT_PREFIX = 'boot:';
/**
 * If the system clock is adjusted by more than this many seconds, the router publishes its start
 * time again. This happens, for example, at the first NTP sync after boot.
 */
const CLOCK_STEP_S = 60;

export interface RouterInfo {
  readonly version: string;
  /** The start time in Unix seconds, according to that host's clock. */
  readonly startedSeconds: number;
  readonly loopedPorts: readonly string[];
  /** A word that changes whenever the host boots, or null if it is unknown. */
  readonly bootId: string | null;
}

export class RouterInfoExchange {
  readonly #localPeer: PeerName;
  readonly #records: RecordPubSub;
  readonly #clock: Clock;
  readonly #startedMs: number;
  #localInfo: RouterInfo;
  /**
   * The information received from other routers, by peer name. The map has at most one entry per
   * host in the mesh.
   */
  readonly #infoByPeer = new Map<PeerName, RouterInfo>();

  constructor(
    self: PeerName,
    version: string,
    records: RecordPubSub,
    clock: Clock,
    bootId: string | null = null,
  ) {
    this.#localPeer = self;
    this.#records = records;
    this.#clock = clock;
    this.#startedMs = clock.nowMs();
    this.#localInfo = {
      version,
      startedSeconds: Number.NEGATIVE_INFINITY,
      loopedPorts: [],
      bootId,
    };
    records.subscribe(HOST_RECORD_TYPE.facts, {
      decode: decodeRouterInfo,
      onRecords: (host, [record]) => {
        if (record === undefined) this.#infoByPeer.delete(host);
        else this.#infoByPeer.set(host, record);
      },
    });
    this.publish([]);
  }

  /** The information about every router, including the local one. */
  get all(): ReadonlyMap<PeerName, RouterInfo> {
    return new Map([
      ...[...this.#infoByPeer].sort(([a], [b]) => a - b),
      [this.#localPeer, this.#localInfo],
    ]);
  }

  versionOf(peer: PeerName): string | null {
    const info = peer === this.#localPeer ? this.#localInfo : this.#infoByPeer.get(peer);
    return info?.version ?? null;
  }

  /** Returns the version and uptime of each router, for the status report. */
  report(): NonNullable<RouterStatusReport['routers']> {
    const nowSeconds = Math.floor(this.#clock.wallMs() / 1000);
    return [...this.all].map(([peer, { version, startedSeconds, bootId }]) => ({
      peer: formatPeerName(peer),
      version,
      uptimeSeconds: Math.max(0, nowSeconds - startedSeconds),
      bootId,
    }));
  }

  /**
   * Publishes this router's information to its peers if it has changed. Call this periodically.
   * @param ports The names of the local bridge ports that are part of a forwarding loop.
   */
  publish(ports: readonly string[]): void {
    const localInfo = this.#localInfo;
    const upMs = this.#clock.nowMs() - this.#startedMs;
    const startedSeconds = Math.max(0, Math.floor((this.#clock.wallMs() - upMs) / 1000));
    const loopedPorts = ports.slice(0, MAX_PORTS);
    const hasClockStepped = Math.abs(startedSeconds - localInfo.startedSeconds) > CLOCK_STEP_S;
    if (!hasClockStepped && loopedPorts.join() === localInfo.loopedPorts.join()) return;
    this.#localInfo = { ...localInfo, startedSeconds, loopedPorts };
    const boot = localInfo.bootId === null ? [] : [BOOT_PREFIX + localInfo.bootId];
    const texts = encodeUtf8([localInfo.version, ...loopedPorts, ...boot].join(' '));
    this.#records.publish(
      HOST_RECORD_TYPE.facts,
      0,
      new ByteWriter().u48be(startedSeconds).bytes(texts).finish(),
    );
  }
}

export function decodeRouterInfo(content: Uint8Array): RouterInfo {
  const reader = new ByteReader(content);
  const startedSeconds = reader.u48be();
  const [version = '', ...words] = decodeUtf8(reader.rest())
    .split(' ', 2 + MAX_PORTS)
    .map((text) => toSafeWord(text, MAX_TEXT_CHARS));
  const isBoot = (word: string): boolean => word.startsWith(BOOT_PREFIX);
  const loopedPorts = words.filter((word) => !isBoot(word)).slice(0, MAX_PORTS);
  const bootId = words.find(isBoot)?.slice(BOOT_PREFIX.length) ?? null;
  return { version, startedSeconds, loopedPorts, bootId };
}
