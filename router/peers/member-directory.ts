/**
 * Combines the trust store with the mesh topology, to describe hosts in the report, in events and
 * in the output of commands.
 */
import { createHostLabeler, type HostLabeler } from '../../api/host-labels.js';
import { computeHostId, formatFingerprint } from '../../core/crypto/host-key.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import { escapeUnprintable } from '../../core/text.js';
import type { MeshRunner } from '../../mesh/io/runner.js';
import type { NetworkMembership } from '../../mesh/members/members.js';
import type { AuthenticatedHost, MemberSummary } from '../../mesh/members/membership-types.js';
import type { PolicyEntry } from '../../mesh/members/trust-record.js';
import type { RemovePeerDeps } from './remove-peer.js';
import type { PeersState } from './state.js';

/** Matches the text of a route approval: a network, the gateway's peer name and its key ID. */
const ROUTE_TEXT = /^([\da-f.:/]+) ((?:[\da-f]{2}:){5}[\da-f]{2}) [\da-f]{32}$/;

export interface MemberDirectoryDeps extends Pick<RemovePeerDeps, 'ipam'> {
  readonly members: NetworkMembership;
  readonly mesh: Pick<MeshRunner, 'status' | 'canReach' | 'hasLeftPermanently'>;
  readonly store: Pick<StoredState<PeersState>, 'state' | 'update'>;
}

/** The known hosts at one point in time. */
export interface MemberDirectory {
  /** Every key that has a certificate and no revocation. */
  readonly keys: readonly MemberSummary[];
  /** The peers that have no certificate. Weave Net 2 routers take part with the password alone. */
  readonly legacyPeers: readonly PeerName[];
  /** Returns the host's unescaped nickname, or an empty string if it is unknown. */
  nicknameOf(name: PeerName): string;
  /** Returns a name for the host that is safe to print and that no other host can imitate. */
  labelOf(name: PeerName): string;
}

/**
 * Lists the known hosts, which takes time proportional to their number. It also saves their
 * nicknames, so that these remain available while a host is offline and after it is removed.
 */
export function readMemberDirectory(deps: MemberDirectoryDeps): MemberDirectory {
  const { members, mesh, ipam, store } = deps;
  const { connections, peers, protocolMinVersion } = mesh.status();
  const owners = (ipam?.runner.status().owners ?? []).map(({ peer, nickname }) => ({
    name: peer,
    nickname,
  }));
  const keys = members.list();
  const certified = new Set([members.name, ...keys.map(({ name }) => name)]);
  const revoked = new Set([...members.store.revocations.values()].map(({ name }) => name));
  // A Weave Net 2 host that is offline is known only by the addresses that it owns.
  const offline = protocolMinVersion === 3 ? [] : owners.filter(({ name }) => !revoked.has(name));
  const legacyPeers = [...new Set([...peers, ...offline].map(({ name }) => name))].filter(
    (name) => !certified.has(name),
  );

  // A refused peer can claim any name and nickname, so only admitted connections count.
  const neighbours = connections.flatMap(({ peer, state }) =>
    peer !== null && (state === 'established' || state === 'pending') ? [peer] : [],
  );
  const seen = new Map([...owners, ...neighbours, ...peers].map((one) => [one.name, one.nickname]));
  const saved = store.state.memberNicknames;
  const nicknames = new Map<PeerName, string>();
  const entries: [peer: string, nickname: string][] = [];
  let hasChanged = false;
  for (const name of new Set([...certified, ...revoked, ...legacyPeers])) {
    const peer = formatPeerName(name);
    const nickname = seen.get(name) || saved[peer];
    if (!nickname) continue;
    nicknames.set(name, nickname);
    entries.push([peer, nickname]);
    hasChanged ||= nickname !== saved[peer];
  }
  if (hasChanged || entries.length !== Object.keys(saved).length) {
    store.update({ memberNicknames: Object.fromEntries(entries) });
  }

  let label: HostLabeler | undefined;
  return {
    keys,
    legacyPeers,
    nicknameOf: (name) => nicknames.get(name) ?? '',
    labelOf: (name) => {
      label ??= createHostLabeler(new Map(entries));
      return label(formatPeerName(name));
    },
  };
}

/** Matches a rule's canonical text, such as `web [db]:5432/TCP`. */
const RULE_TEXT = /^(\S+) \[(\S+)\](?::([\d-]+)\/(\w+))?$/;

/**
 * Formats a rule as `weave allow` lists it, and a route approval as `NETWORK via HOST`. Text in any
 * other format is only escaped.
 */
export function formatPolicyText(
  { type, text }: Pick<PolicyEntry, 'type' | 'text'>,
  labelOf: MemberDirectory['labelOf'],
): string {
  const [, network, gateway] = (type === 'route' && ROUTE_TEXT.exec(text)) || [];
  if (gateway !== undefined) return `${network} via ${labelOf(parsePeerName(gateway))}`;
  const [, from, to, ports, protocol] = (type === 'rule' && RULE_TEXT.exec(text)) || [];
  if (to === undefined) return escapeUnprintable(text);
  const service = protocol === undefined ? '' : ` ${protocol.toLowerCase()}/${ports}`;
  return escapeUnprintable(`${from} -> ${to}${service}`);
}

/** Caches fingerprints, because every report contains one for each member. */
const fingerprints = new WeakMap<Uint8Array, { name: PeerName; text: string }>();

export function fingerprintOf({ name, publicKey }: AuthenticatedHost): string {
  const cached = fingerprints.get(publicKey);
  if (cached?.name === name) return cached.text;
  const text = formatFingerprint(computeHostId(name, publicKey));
  fingerprints.set(publicKey, { name, text });
  return text;
}
