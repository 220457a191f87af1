/** Explains why a connection to another host does not work, and suggests a fix. */

import type { ConnectionStatusReport, MembershipReport } from '../api/status-report.ts';
import { formatEndpoint, type Ip, parseEndpoint } from '../core/ip.ts';
import { DEFAULT_MESH_PORT } from '../core/mesh-ports.ts';
import { formatTargetArgument, parseTargetHost } from '../core/peer-target-address.ts';
import { orDeletePod, orWipeNode } from '../core/pod-advice.ts';
import type { Problem, ProblemKind } from '../core/problem.ts';
import { sh } from '../core/shell.ts';

import {
  CONNECTION_FAILED,
  HOST_NOT_FOUND,
  HOST_UNREACHABLE,
  MEMBERSHIP_MISMATCH,
  NO_DATAGRAMS,
  NOT_A_MEMBER,
  PEER_INCOMPATIBLE,
  ROUTER_STOPPED,
} from './problems.ts';

/**
 * Whether this host is currently part of a network. `new` means that it has never joined a network.
 * `cut off` means that it has joined one but can no longer reach the other hosts. The advice for
 * some faults depends on this state, because a host loses its IP addresses if it joins a different
 * network.
 */
export type MembershipState = 'new' | 'cut off' | 'connected';

interface FixParameters {
  /** The remote host's address or hostname. */
  readonly host: string;
  readonly port: number;
  readonly membership: MembershipState;
  /** The name of the Kubernetes node at this address, if there is one. */
  readonly node?: string | undefined;
}

interface ConnectionErrorExplanation {
  readonly kind: ProblemKind;
  /** What was observed. */
  readonly message: string;
  /**
   * Builds advice that replaces the kind's. The quoted commands must work when pasted.
   * test/support/remedies.ts checks each one.
   */
  readonly fix?: (parameters: FixParameters) => string | undefined;
}

/**
 * Builds the advice for making a remote host rejoin the network. The advice starts with "if",
 * because an administrator may have removed that host on purpose.
 */
const describeRejoining = (host: string): string =>
  `if ${host} belongs to this network, run 'weave join-token' on an admin; then run 'weave stop' and the printed command on ${host}`;

/**
 * Builds the advice for two hosts that have different network passwords, for example because one of
 * them was reinstalled.
 */
const mergeNetworks = ({ host, membership }: Omit<FixParameters, 'port'>): string =>
  orDeletePod(
    {
      new:
        `run 'weave join-token' on ${host}; then run 'weave stop' and the printed command on this host. ` +
        `If both hosts are new and this one should be the admin, do it the other way round. ` +
        `If ${host} runs Weave Net 2, run 'weave stop' and '${sh`weave launch --password=PASSWORD ${formatTargetArgument(host)}`}' here instead`,
      'cut off': `run 'weave join-token' on the host whose network you want to keep (this host or ${host}); then run 'weave stop' and the printed command on the other host`,
      connected: `${describeRejoining(host)}. If ${host} runs Weave Net 2, relaunch it with this network's password instead`,
    }[membership],
  );

/** The peer name and role under which this host may be a member with a key that it has lost. */
type FormerMember = Pick<MembershipReport['hosts'][number], 'peer' | 'role'>;

/**
 * Builds the advice for a host that is not a member.
 * @param former The member whose key this host has lost. Without `--replace`, it would join as
 *   another host, and lose its name, addresses and approvals. That option does not suit a removed
 *   host, because only a current member can be replaced.
 */
function adviseRejoining(isEphemeral: boolean, former?: FormerMember): string {
  const words = ['join-token'];
  // Without `--ephemeral`, an ephemeral host would return as a permanent worker.
  if (isEphemeral) words.push('--ephemeral');
  if (former?.role === 'admin') words.push('--admin');
  if (former) words.push('--replace', former.peer);
  const advice = sh`run 'weave ${words}' on an admin; then run 'weave stop' and the printed command on this host`;
  const ifNew = `. If this host has never been that member, omit ${isEphemeral ? 'the --replace option' : 'the options'}`;
  return orDeletePod(former ? advice + ifNew : advice);
}

const rejoinThisHost = (): string => adviseRejoining(false);

/** Only the remote host knows whether it has lost its key, and therefore needs `--replace`. */
const diagnoseRemoteHost = ({ host }: FixParameters): string =>
  `if ${host} belongs to this network, run 'weave doctor' there, which shows how to rejoin`;

/** Formats a quoted `weave forget` command, with the target written as `weave status` shows it. */
const forget = (host: string, port: number): string =>
  sh`'weave forget ${formatTargetArgument(port === DEFAULT_MESH_PORT ? host : formatEndpoint({ ip: host as Ip, port }))}'`;

/**
 * Builds the advice for a host that answers over TCP but not over UDP. Something drops the
 * datagrams, but only a probe on each host can tell where.
 */
export const adviseOnBlockedUdp = ({ port }: Pick<FixParameters, 'port'>): string =>
  `${NO_DATAGRAMS.advice}; if neither blocks it, open UDP port ${port} between the two hosts`;

export const adviseMergingSides = (hosts: string): string =>
  orDeletePod(
    `if you trust ${hosts}, merge the two sides: run 'weave join-token --admin' on an admin of this side, and the printed command on an admin of the other side`,
  );

/**
 * The explanations, keyed by the connection's error code. That is not the code of the problem. A
 * single peer's refusal is never `NOT_A_MEMBER`, which stands for the verdict of the whole network.
 */
export const CONNECTION_ERRORS = {
  'tcp-econnrefused': {
    kind: ROUTER_STOPPED,
    message: 'no router is running on that host',
    fix: ({ node }) =>
      node &&
      `check the Weave Net pod of ${node} with 'kubectl -n kube-system get pods -l name=weave-net -o wide'`,
  },
  'tcp-etimedout': { kind: HOST_UNREACHABLE, message: 'no reply to TCP connection attempts' },
  // The kernel also reports this error when a host on the same LAN does not answer ARP requests.
  'tcp-ehostunreach': { kind: HOST_UNREACHABLE, message: 'no route to host' },
  'router-silent': {
    kind: HOST_UNREACHABLE,
    message: 'the host accepts TCP connections, but no router responds',
  },
  'data-path-lost': {
    kind: HOST_UNREACHABLE,
    message: 'traffic has stopped flowing over this connection',
  },
  'tcp-overlay-address': {
    kind: CONNECTION_FAILED,
    message: "the peer's address is routed to the overlay network",
    fix: ({ node }) =>
      node === undefined
        ? "connect to the peer's underlay address instead, or set an --ipalloc-range on all hosts that does not overlap their underlay addresses"
        : `move the network of ${node} out of the pod range, or set another IPALLOC_RANGE and restart all pods`,
  },
  unresolvable: {
    kind: HOST_NOT_FOUND,
    message: 'the hostname does not resolve',
    fix: ({ host }) =>
      sh`if the hostname is wrong, run 'weave forget ${host}', then run 'weave connect' with the correct hostname`,
  },
  'lookup-failed': {
    kind: CONNECTION_FAILED,
    message: 'the hostname does not resolve, because the lookup failed; the host may still exist',
    fix: ({ host }) =>
      sh`check the name servers in /etc/resolv.conf; if the hostname is wrong, run 'weave forget ${host}'`,
  },
  'not-weave': {
    kind: CONNECTION_FAILED,
    message: 'the program on that port is not a Weave router, or has a different password',
  },
  'no-datagrams': {
    kind: NO_DATAGRAMS,
    message: 'TCP works, but no UDP datagrams get through',
    fix: adviseOnBlockedUdp,
  },
  'addresses-first': {
    kind: CONNECTION_FAILED,
    message: 'traffic is held until the address conflict check completes',
    fix: () => "if this takes a long time, run 'weave ipam check' to see what is pending",
  },
  'wrong-password': {
    kind: MEMBERSHIP_MISMATCH,
    message: 'the peer has a different password',
    fix: mergeNetworks,
  },
  'password-only-remote': {
    kind: MEMBERSHIP_MISMATCH,
    message: 'the peer has a password, but this host has none',
    fix: mergeNetworks,
  },
  'password-only-local': {
    kind: MEMBERSHIP_MISMATCH,
    message: 'the peer has no password, but this host has one',
    fix: ({ host }) => orDeletePod(describeRejoining(host)),
  },
  // Any host that has the pre-shared key can cause the following refusals, even a removed host.
  // Their texts therefore attribute the claim to the peer, and their advice is conditional.
  removed: {
    kind: MEMBERSHIP_MISMATCH,
    message: 'a peer says that this host was removed from the network',
    fix: rejoinThisHost,
  },
  'new-password': {
    kind: MEMBERSHIP_MISMATCH,
    message: 'a peer says that the network password has changed and this host is not a member',
    fix: rejoinThisHost,
  },
  'no-certificate': {
    kind: MEMBERSHIP_MISMATCH,
    message: 'a peer says that this host has no certificate for the network',
    fix: rejoinThisHost,
  },
  'name-held': {
    kind: MEMBERSHIP_MISMATCH,
    message: "a peer says that this host's peer name is registered to a different host key",
    fix: rejoinThisHost,
  },
  'missed-password': {
    kind: MEMBERSHIP_MISMATCH,
    message: 'the peer uses an old network password and is not a member',
    fix: ({ host }) => mergeNetworks({ host, membership: 'connected' }),
  },
  'peer-uncertified': {
    kind: MEMBERSHIP_MISMATCH,
    message: 'the peer has no certificate for this network',
    fix: diagnoseRemoteHost,
  },
  'peer-name-held': {
    kind: MEMBERSHIP_MISMATCH,
    message: "the peer's name is registered to a different host key",
    fix: diagnoseRemoteHost,
  },
  'other-ca': {
    kind: MEMBERSHIP_MISMATCH,
    message: 'the peer uses a different network password',
    fix: ({ host }) => adviseMergingSides(host),
  },
  'legacy-needs-admin': {
    kind: PEER_INCOMPATIBLE,
    message: 'the peer runs Weave Net 2, so only admin hosts can connect to it directly',
    fix: ({ host }) =>
      sh`run 'weave connect ${formatTargetArgument(host)}' on an admin, and keep that admin running`,
  },
  'legacy-over-ipv6': {
    kind: PEER_INCOMPATIBLE,
    message: 'the peer runs Weave Net 2, which requires an IPv4 underlay',
    fix: ({ host, port }) => `run ${forget(host, port)}, then 'weave connect IPV4_ADDRESS'`,
  },
  'name-collision': {
    kind: CONNECTION_FAILED,
    message:
      'the peer runs Weave Net 2 and has the same peer name as another host, probably because of a cloned disk',
    fix: () =>
      orWipeNode(
        "on that host, run 'weave reset' and 'weave launch --name NAME', where NAME is a unique peer name such as 82:00:00:00:00:01",
      ),
  },
  'no-common-cipher': {
    kind: PEER_INCOMPATIBLE,
    message: 'the two hosts have no cipher in common',
    fix: () => 'run both hosts with the same --cipher, or omit the option',
  },
  'version-mismatch': {
    kind: PEER_INCOMPATIBLE,
    message: 'the two hosts have no protocol version in common',
    fix: () =>
      'run both hosts with the same --min-protocol-version; to accept Weave Net 2 peers, set it to 2',
  },
  'connected-to-self': {
    kind: CONNECTION_FAILED,
    message: 'the peer address is a local address of this host',
    fix: ({ host }) => sh`check the route with 'ip route get ${host}'`,
  },
} as const satisfies Readonly<Record<string, ConnectionErrorExplanation>>;

export type ConnectionError = keyof typeof CONNECTION_ERRORS;

/** Maps equivalent error codes to one key of the table. */
const CODE_ALIASES: readonly (readonly [RegExp, ConnectionError])[] = [
  [/^(message|heartbeat)-timeout$|^socket-(unacknowledged|etimedout)$/, 'data-path-lost'],
  // The remaining timeouts belong to the stages of the handshake.
  [/-timeout$/, 'router-silent'],
  [/^tcp-(enetunreach|ehostdown|enetdown)$/, 'tcp-ehostunreach'],
  [/^(EAI_\w+|target-lookup-failed)$/, 'lookup-failed'],
  [/^ENOTFOUND$|resol/, 'unresolvable'],
  [/^closed-during-handshake$/, 'not-weave'],
];

export function toConnectionError(error: string | null | undefined): ConnectionError | null {
  const known = CODE_ALIASES.find(([codes]) => codes.test(error ?? ''))?.[1] ?? error ?? '';
  return Object.hasOwn(CONNECTION_ERRORS, known) ? (known as ConnectionError) : null;
}

export function explainConnectionError(
  error: ConnectionError,
  subject: string,
  parameters: FixParameters,
): Problem {
  const { kind, message, fix }: ConnectionErrorExplanation = CONNECTION_ERRORS[error];
  return kind.create(subject, message, fix?.(parameters));
}

/**
 * Connection error codes that show that the whole network rejects this host, not just one peer. If
 * one of these errors occurs, any other connection failures are assumed to have the same cause.
 */
const NETWORK_REJECTION_CODES: readonly string[] = [
  'removed',
  'new-password',
  'no-certificate',
  'name-held',
] satisfies ConnectionError[];

/** The reasons why this host is not a member, according to its own signed records. */
const LOCAL_MEMBER_FAULTS = {
  removed: 'this host was removed from the network',
  replaced: "this host's key was revoked because another host took over its peer name",
  expired: 'this ephemeral host expired, because it had shut down or was absent for too long',
  uncertified: 'this host has no certificate for the network',
  unsupported: "this host's certificate has a restriction that this version cannot enforce",
  shadowed: "this host's peer name is registered to a different host key",
} as const;

/** Creates the problem that stands for all failed connections of a host that is not a member. */
const notAMember = (message: string, fix: string): Problem =>
  NOT_A_MEMBER.create('hosts', message, fix);

/** Returns whether a signed record has revoked this host's key. Its address ranges are then lost. */
export const isRevokedStatus = (status: MembershipReport['status'] | undefined): boolean =>
  status === 'removed' || status === 'replaced' || status === 'expired';

/** Returns why this host is not a member, or null if it is a member. */
export function explainLocalMemberStatus(
  {
    status,
    isEphemeral,
  }: { readonly status: MembershipReport['status']; readonly isEphemeral: boolean },
  former?: FormerMember,
): Problem | null {
  if (status === 'member') return null;
  const message = LOCAL_MEMBER_FAULTS[status];
  if (status === 'unsupported') return notAMember(message, 'upgrade Weave Net on this host');
  if (status === 'expired') {
    return notAMember(
      message,
      `it rejoins automatically once it reaches the admin that issued its token. If that admin is gone, or the router's log shows that it refuses the token, ${adviseRejoining(true)}`,
    );
  }
  return notAMember(
    message,
    adviseRejoining(isEphemeral, isRevokedStatus(status) ? undefined : former),
  );
}

/**
 * Checks whether the network rejects this host, for example because the host was removed. If so,
 * returns the reason and a suggested fix. Returns null if any connection is established, or if no
 * connection failed for such a reason.
 */
export function explainNetworkRejection(
  connections: readonly Pick<ConnectionStatusReport, 'state' | 'errorCode'>[],
  isEphemeral = false,
  former?: FormerMember,
): Problem | null {
  if (connections.some(isEstablished)) return null;
  const code = connections.find((connection) =>
    NETWORK_REJECTION_CODES.includes(connection.errorCode ?? ''),
  )?.errorCode as ConnectionError;
  if (code === undefined) return null;
  return notAMember(
    CONNECTION_ERRORS[code].message,
    adviseRejoining(isEphemeral, code === 'name-held' ? former : undefined),
  );
}

/**
 * Error codes that explain why a connection is still pending. If a pending connection has none of
 * these codes, its UDP port is assumed to be blocked.
 */
const PENDING_REASON_CODES: ReadonlySet<string | null> = new Set<ConnectionError>([
  'addresses-first',
  'data-path-lost',
]);

/** Describes why a connection is not working, and suggests a fix. */
export function explainConnectionFault(
  connection: ConnectionStatusReport,
  subject: string,
  membership: MembershipState,
  localPort: number,
  node?: string,
): Problem {
  const { address, state, info, outbound, peer, errorCode: error = null } = connection;
  const code =
    state === 'pending' && !PENDING_REASON_CODES.has(error)
      ? 'no-datagrams'
      : toConnectionError(error);
  if (code === null) return CONNECTION_FAILED.create(subject, info.trim() || state);
  const reason = code === 'no-datagrams' ? (connection.overlayReason ?? null) : null;
  // Keep an unresolvable target exactly as the user typed it, so that `weave forget` matches it.
  const host =
    code === 'unresolvable' || code === 'lookup-failed' ? address : parseTargetHost(address);
  const port = getPeerUdpPort(connection, localPort);
  // If no router has ever responded at this address, the address may just be an outdated entry in
  // the user's peer list. In that case, also suggest removing that entry.
  const isUnknown = outbound && peer === null && /^tcp-/.test(code);
  const removal =
    node === undefined ? `${forget(host, port)} here` : sh`'kubectl delete node ${node}'`;
  const orForget = `; if that host no longer exists, run ${removal}`;
  const parameters = { host, port, membership, node };
  const { fix, ...problem } = explainConnectionError(code, subject, parameters);
  return {
    ...problem,
    message: `${problem.message}${reason === null ? '' : ` (${reason})`}`,
    fix: fix && isUnknown ? { ...fix, text: `${fix.text}${orForget}` } : fix,
  };
}

/**
 * Reports whether the remote host is silent, so that this host's firewall is worth probing.
 */
export function isPeerUnresponsive({ state, errorCode }: ConnectionStatusReport): boolean {
  const isUnanswered = /^$|-(timeout|etimedout|unacknowledged)$/.test(errorCode ?? '');
  return state !== 'established' && (state === 'pending' || isUnanswered);
}

export const isEstablished = ({ state }: { readonly state: string }): boolean =>
  state === 'established';

/** Reports whether a connection carries its datagrams over TCP because it has no UDP path. */
export const isConnectionOverTcp = ({ errorCode }: ConnectionStatusReport): boolean =>
  errorCode === 'over-tcp';

/** Reports whether a connection carries its datagrams over TCP because of `--force-tcp`. */
export const isTcpForced = ({ errorCode }: ConnectionStatusReport): boolean =>
  errorCode === 'forced-tcp';

/**
 * Returns the UDP port of a connection's peer. An inbound connection comes from an ephemeral port,
 * so the peer is then assumed to use the same port as this host.
 */
export const getPeerUdpPort = (
  { address, outbound }: ConnectionStatusReport,
  localPort: number,
): number => (outbound && parseEndpoint(address)?.port) || localPort;

/**
 * Reports whether a connection is established but receives no heartbeats over fastdp (the kernel
 * fast path).
 */
export const isFastdpHeartbeatMissing = ({
  state,
  isFastdpSilent,
}: ConnectionStatusReport): boolean => state === 'established' && isFastdpSilent === true;
