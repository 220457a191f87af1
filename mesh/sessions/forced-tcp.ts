/**
 * Implements the host list of `--force-tcp`, and warns about entries that have no effect. The switch
 * to TCP is in data-links.ts.
 * Source: spec/protocol.md 9.8.
 */
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type { MeshOptions } from '../mesh-types.ts';
import type { AdmittedSession, SessionTable } from '../peer/session-table.ts';
import { FORCE_TCP_INEFFECTIVE } from '../problems.ts';
import type { PeerTable } from '../topology/peer-table.ts';
import { TCP_FALLBACK_FEATURE_KEY } from '../transport/tcp-fallback-queues.ts';

/** The entry that matches every peer. */
const ALL = 'all';
const AREA = 'forced TCP';

type ForcedTcpOptions = Pick<MeshOptions, 'forceTcp' | 'members' | 'extraFeatures'>;

/** Returns whether both ends of a session can carry datagrams over it. */
export const canCarryDatagrams = (
  { extraFeatures }: Pick<MeshOptions, 'extraFeatures'>,
  { introduction, isPunched }: AdmittedSession,
): boolean =>
  !isPunched &&
  extraFeatures[TCP_FALLBACK_FEATURE_KEY] === '1' &&
  introduction.features.get(TCP_FALLBACK_FEATURE_KEY) === '1' &&
  introduction.ciphers !== null;

export class ForcedTcpList {
  readonly #options: ForcedTcpOptions;
  readonly #entries: readonly string[];
  readonly #topology: PeerTable;

  constructor(options: ForcedTcpOptions, topology: PeerTable) {
    this.#options = options;
    this.#entries = options.forceTcp ?? [];
    this.#topology = topology;
  }

  includes(peer: PeerName): boolean {
    return this.#entries.some((entry) => entry === ALL || this.#isNameOf(peer, entry));
  }

  /** Returns a warning for each listed host whose traffic may still use UDP. */
  warnings(sessions: SessionTable, nextHops: ReadonlyMap<PeerName, PeerName>): Problem[] {
    const unsupported = sessions
      .overTcp()
      .filter((session) => !canCarryDatagrams(this.#options, session))
      .map(({ introduction }) => introduction.name)
      .filter((peer) => this.includes(peer))
      .map((peer) =>
        FORCE_TCP_INEFFECTIVE.create(
          `${AREA}/${this.#labelOf(peer)}`,
          `traffic to ${this.#labelOf(peer)} uses UDP despite --force-tcp, because one of the two hosts runs Weave Net 2 or is limited to its protocol`,
          'run Weave Net 3 on both hosts, without --max-protocol-version=2',
        ),
      );
    const names = this.#entries.filter((entry) => entry !== ALL);
    return [...unsupported, ...names.flatMap((name) => this.#checkName(name, sessions, nextHops))];
  }

  #checkName(
    name: string,
    sessions: SessionTable,
    nextHops: ReadonlyMap<PeerName, PeerName>,
  ): Problem[] {
    const subject = `${AREA}/${name}`;
    const peer = this.#topology.peers.keys().find((other) => this.#isNameOf(other, name));
    if (peer === undefined) {
      const hostNames = this.#options.members?.hostNames;
      const member = hostNames?.resolve(name) ?? null;
      // A member that is offline has no traffic to force.
      if (member !== null && hostNames?.nameOf(member) != null) return [];
      const message = `--force-tcp lists ${name}, but no known host has that name`;
      const fix = "use a nickname or peer name from 'weave status peers'";
      return [FORCE_TCP_INEFFECTIVE.create(subject, message, fix)];
    }
    const relay = nextHops.get(peer);
    if (relay === undefined || relay === peer) return [];
    // The topology does not say which links use TCP, so the warning lasts while there is a
    // relay. If there is a second relay, the advice makes the first one warn about it in turn.
    const via = this.#labelOf(relay);
    const isFirstHopForced = sessions.byPeer(relay)?.tcpForcedBy !== undefined;
    const message = `traffic to ${name} is relayed by ${via}, and this host cannot check whether ${via} forwards it over TCP`;
    const firstHop = isFirstHopForced ? '' : `add ${via} to --force-tcp on this host and `;
    const fix = `connect the two hosts directly, or ${firstHop}make sure that --force-tcp on ${via} lists ${name}`;
    return [FORCE_TCP_INEFFECTIVE.create(subject, message, fix)];
  }

  #isNameOf(peer: PeerName, name: string): boolean {
    return name === formatPeerName(peer) || name === this.#labelOf(peer).toLowerCase();
  }

  #labelOf(peer: PeerName): string {
    return this.#topology.peers.get(peer)?.nickname || formatPeerName(peer);
  }
}
