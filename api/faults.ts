/**
 * Maps each fault code to a description and a suggested fix. `weave doctor`, `weave status`, the
 * dashboard and /readyz all take their wording from this table.
 */

import { formatEndpoint, type Ip, parseEndpoint } from '../core/ip.js';
import { DEFAULT_MESH_PORT } from '../core/ports.js';
import { parseTargetHost } from '../core/target-address.js';
import type { ConnectionStatusReport, ExtendedStatusReport, MembershipReport } from './report.js';

/**
 * Whether this host is currently part of a network. `new` means that it has never joined a network.
 * `cut off` means that it has joined one but can no longer reach the other hosts. The advice for
 * some faults depends on this state, because a host loses its IP addresses if it joins a different
 * network.
 */
export type MembershipState = 'new' | 'cut off' | 'connected';

/**
 * A function that builds the suggested fix for a fault. The fix is either a shell command or a
 * sentence that quotes commands. The commands must work when pasted, and test/support/remedies.ts
 * checks each one.
 * @param host The affected host. Some faults pass a different value here, such as a sysctl key.
 * @param number The host's port. Some faults pass a different value here, such as an MTU.
 */
type FixBuilder = (host: string, number: number, membership: MembershipState) => string;

export interface FaultDescription {
  /** Description of the fault, without a trailing full stop. */
  readonly text: string;
  readonly fix: FixBuilder;
}

/**
 * Builds the advice for making a remote host rejoin the network. The advice starts with "if",
 * because an administrator may have removed that host on purpose.
 */
const rejoinRemoteHost: FixBuilder = (host) =>
  `if ${host} belongs to this network, run 'weave join-token' on an admin; then run 'weave stop' and the printed command on ${host}`;

/**
 * Builds the advice for two hosts that have different network passwords, for example because one of
 * them was reinstalled.
 */
const mergeNetworks: FixBuilder = (host, port, membership) =>
  ({
    new:
      `run 'weave join-token' on ${host}; then run 'weave stop' and the printed command on this host. ` +
      `If ${host} runs Weave Net 2, run 'weave stop' and 'weave launch --password=PASSWORD ${host}' here instead`,
    'cut off': `run 'weave join-token' on the host whose network you want to keep (this host or ${host}); then run 'weave stop' and the printed command on the other host`,
    connected: `${rejoinRemoteHost(host, port, membership)}. If ${host} runs Weave Net 2, relaunch it with this network's password instead`,
  })[membership];

const rejoinThisHost: FixBuilder = () =>
  "run 'weave join-token' on an admin; then run 'weave stop' and the printed command on this host";

/** Formats a quoted `weave forget` command, with the target written as `weave status` shows it. */
const forget = (host: string, port: number): string =>
  `'weave forget ${port === DEFAULT_MESH_PORT ? host : formatEndpoint({ ip: host as Ip, port })}'`;

const checkRoute: FixBuilder = (host) => `check the route with 'ip route get ${host}'`;

/**
 * Returns the command that changes the MTU of the bridge and its workloads, and saves the setting
 * for later starts.
 */
export const formatSetMtuCommand = (mtu: number): string => `weave launch --take-over --mtu=${mtu}`;

/** All known faults. Connection faults are keyed by the connection's error code. */
const FAULTS = {
  'no-tun': {
    text: '/dev/net/tun is missing; the router requires it',
    fix: () => 'modprobe tun',
  },
  'no-router': { text: 'no router is running on this host', fix: () => 'weave launch' },
  'port-taken': {
    text: 'no router is running on this host, and another program is using port 6783',
    fix: () =>
      "find the process with 'ss -lntup sport = :6783' and stop it, or run 'weave launch --port PORT' on all hosts",
  },
  'not-root': { text: 'not checked', fix: () => 'sudo weave doctor' },
  'forwarding-off': {
    text: 'IP forwarding is disabled, so workloads cannot reach other networks through this host. To enable it:',
    // The output of `sysctl -w` has the format of sysctl.d(5), so the setting survives a reboot.
    fix: (key) => `sysctl -w ${key}=1 | tee -a /etc/sysctl.d/90-forwarding.conf`,
  },
  'names-silent': {
    text: 'workload names cannot be resolved',
    fix: () => "see 'weave status dns' and the router's log",
  },
  'path-mtu': {
    text: 'workloads send packets that are larger than the path MTU',
    fix: (_host, mtu) => formatSetMtuCommand(mtu),
  },
  'pod-path-mtu': {
    text: 'pods send packets that are larger than the path MTU',
    fix: (_host, mtu) => `set WEAVE_MTU=${mtu} in the weave-net DaemonSet`,
  },
  'vm-port-down': { text: 'the port is down', fix: (port) => `ip link set dev ${port} up` },
  'vm-port-isolated': {
    text: 'the port is isolated, so the VM cannot reach other isolated ports on this host',
    fix: (port) => `ip link set dev ${port} type bridge_slave isolated off`,
  },
  'vm-port-mtu': {
    text: "the port's MTU is smaller than the bridge's, so large packets to the VM are dropped",
    fix: (port, mtu) => `ip link set dev ${port} mtu ${mtu}`,
  },
  'dhcp-no-address': {
    text: 'VMs get no addresses by DHCP, because this host has no overlay address',
    fix: () => 'weave expose --closed',
  },
  'tcp-econnrefused': {
    text: 'no router is running on that host',
    // The advice covers two cases that look the same from here: the remote router is stopped, or
    // the remote host was reset or reinstalled.
    fix: () =>
      "run 'weave launch' on that host; if it was reset or reinstalled, run 'weave join-token' here and the printed command there",
  },
  'tcp-etimedout': {
    text: 'connection timed out',
    fix: (_host, port) =>
      `if the host is up, open its firewall: 'ufw allow ${port}/tcp' and 'ufw allow ${port}/udp'`,
  },
  'tcp-ehostunreach': { text: 'no route to host', fix: checkRoute },
  unresolvable: {
    text: 'the hostname does not resolve',
    fix: (host) =>
      `if the hostname is wrong, run 'weave forget ${host}', then run 'weave connect' with the correct hostname`,
  },
  'not-weave': {
    text: 'the remote host closed the connection; it is not a Weave router or has a different password',
    fix: () => "run 'weave status' on that host",
  },
  lossy: {
    text: 'packet loss',
    fix: (host) =>
      `run 'weave ping ${host} --sweep' to see whether loss depends on packet size, and 'ip -s link' to check for NIC errors`,
  },
  slow: { text: 'round-trip time', fix: (host) => `weave ping ${host}` },
  'multicast-limit': {
    text: 'frames were dropped by the multicast rate limit',
    fix: () => 'send fewer, larger packets, or spread the traffic across several workloads',
  },
  'multicast-copies': {
    text: 'frames were dropped while being flooded to hosts that receive all multicast groups',
    fix: () => "run 'weave status multicast' to see which hosts receive all groups, and why",
  },
  'rule-unmatched': {
    text: 'protects nothing',
    fix: (rule) => `if the target is wrong, run 'weave allow --remove ${rule}'`,
  },
  'rule-not-enforced': {
    text: 'although no rule allows it; the cause is unknown',
    fix: () =>
      "look for errors in 'weave status', and for tables of other programs in 'nft list ruleset'",
  },
  'other-program': {
    text: 'another program is using the Weave port on that host',
    fix: (_host, port) =>
      `on that host, find the process with 'ss -lntp sport = :${port}' and stop it`,
  },
  'not-connected': {
    text: 'a Weave router responds, but this host is not connected to it',
    fix: (host) => `weave connect ${host}`,
  },
  namesake: {
    text: 'another host has the same nickname',
    fix: (peer) =>
      `if the host was reinstalled, wait until its old peer name has been unreachable for five minutes, then run 'weave rmpeer ${peer}' on an admin`,
  },
  'data-path-lost': {
    text: 'traffic has stopped flowing over this connection',
    fix: (host) =>
      `check the route with 'ip route get ${host}', and run 'weave doctor' on that host to check its firewall`,
  },
  'no-datagrams': {
    text: 'no UDP datagrams get through',
    fix: (_host, port) => `open UDP port ${port} on both hosts: 'ufw allow ${port}/udp'`,
  },
  'over-tcp': {
    text: 'connected over TCP, because UDP is blocked',
    fix: (_host, port) =>
      `for more speed, open UDP port ${port} on both hosts and on any firewall between them: 'ufw allow ${port}/udp'`,
  },
  'addresses-first': {
    text: 'traffic is held until the address conflict check completes',
    fix: () => "if this takes a long time, run 'weave ipam check' to see what is pending",
  },
  'wrong-password': { text: 'the peer has a different password', fix: mergeNetworks },
  'password-only-remote': {
    text: 'the peer has a password, but this host has none',
    fix: mergeNetworks,
  },
  'password-only-local': {
    text: 'the peer has no password, but this host has one',
    fix: rejoinRemoteHost,
  },
  // Any host that has the pre-shared key can cause the following refusals, even a removed host.
  // Their texts therefore attribute the claim to the peer, and their advice is conditional.
  removed: { text: 'a peer says that this host was removed from the network', fix: rejoinThisHost },
  'new-password': {
    text: 'a peer says that the network password has changed and this host is not a member',
    fix: rejoinThisHost,
  },
  'no-certificate': {
    text: 'a peer says that this host has no certificate for the network',
    fix: rejoinThisHost,
  },
  'name-held': {
    text: "a peer says that this host's peer name is registered to a different host key",
    fix: rejoinThisHost,
  },
  'missed-password': {
    text: 'the peer uses an old network password and is not a member',
    fix: (host, port) => mergeNetworks(host, port, 'connected'),
  },
  'peer-uncertified': {
    text: 'the peer has no certificate for this network',
    fix: rejoinRemoteHost,
  },
  'peer-name-held': {
    text: "the peer's name is registered to a different host key",
    fix: rejoinRemoteHost,
  },
  'other-ca': {
    text: 'the peer uses a different network password',
    fix: (host) =>
      `if you trust ${host}, merge the two sides: run 'weave join-token --admin' on an admin of this side, and the printed command on an admin of the other side`,
  },
  'legacy-needs-admin': {
    text: 'the peer runs Weave Net 2, so only admin hosts can connect to it directly',
    fix: (host) => `run 'weave connect ${host}' on an admin, and keep that admin running`,
  },
  'legacy-over-ipv6': {
    text: 'the peer runs Weave Net 2, which requires an IPv4 underlay',
    fix: (host, port) => `run ${forget(host, port)}, then 'weave connect IPV4_ADDRESS'`,
  },
  'name-collision': {
    text: 'the peer runs Weave Net 2 and has the same peer name as another host, probably because of a cloned disk',
    fix: () =>
      "on that host, run 'weave reset' and 'weave launch --name NAME', where NAME is a unique peer name such as 82:00:00:00:00:01",
  },
  'no-common-cipher': {
    text: 'the two hosts have no cipher in common',
    fix: () => 'launch both hosts with the same --cipher, or omit the option',
  },
  'version-mismatch': {
    text: 'the two hosts have no protocol version in common',
    fix: () =>
      'launch both hosts with the same --min-protocol-version; to accept Weave Net 2 peers, set it to 2',
  },
  'connected-to-self': {
    text: 'the peer address is a local address of this host',
    fix: checkRoute,
  },
} as const satisfies Readonly<Record<string, FaultDescription>>;

export type FaultCode = keyof typeof FAULTS;
export const FAULT_CODES = Object.keys(FAULTS) as readonly FaultCode[];

/**
 * The suggested fix for each IP address allocation (IPAM) fault. The descriptions of these faults
 * come from the allocator.
 */
const ADDRESS_FIXES = {
  'no-owners': () =>
    'start the missing hosts, or if the network has fewer hosts than expected, launch with --ipalloc-init consensus=NUMBER',
  'not-told': () =>
    "run 'weave connect HOST', where HOST owns addresses or takes part in the IPAM consensus",
  'cut-off': () =>
    "if those hosts are running, check the link with 'ip -br link', the route with 'ip route', and the firewall with 'weave doctor'",
  'owner-gone': (host) => `if the host is permanently gone, run 'weave rmpeer ${host}' on an admin`,
  'none-free': () => 'detach unused workloads, or attach the new ones to another subnet',
  'ring-full': () =>
    "each host can still allocate from its own ranges; to lift the limit, run 'weave reset --force' on all hosts, create the network again, and reattach the workloads",
  'range-disputed': (host) =>
    `choose which host gives up its addresses (this host or ${host}), run 'weave reset' there, and launch it again`,
  'ranges-differ': (host) =>
    `run 'weave join-token' on the host whose addresses you want to keep (this host or ${host}); then run 'weave reset --force' and the printed command on the other host, and reattach its workloads`,
  'used-twice': () => 'detach one of the two workloads and reattach it to give it a new address',
  stranger: (address) =>
    `remove ${address} from that workload, or attach the workload with 'weave attach ${address}/PREFIX WORKLOAD'`,
} as const satisfies Readonly<Record<string, (subject: string) => string>>;

export type IpamFaultCode = keyof typeof ADDRESS_FIXES;

/**
 * Returns the suggested fix for an IPAM fault. Returns null if `code` is null, which means that the
 * problem needs no action from the user.
 */
export const suggestIpamFix = (code: IpamFaultCode | null, subject: string): string | null =>
  code && ADDRESS_FIXES[code](subject);

/** Maps equivalent error codes to a single fault code. */
const CODE_ALIASES: readonly (readonly [RegExp, FaultCode])[] = [
  [/-timeout$|^socket-unacknowledged$/, 'tcp-etimedout'],
  [/^tcp-(enetunreach|ehostdown|enetdown)$/, 'tcp-ehostunreach'],
  [/^(EAI_\w+|ENOTFOUND)$|resol/, 'unresolvable'],
  [/^closed-during-handshake$/, 'not-weave'],
];

export function toFaultCode(error: string | null | undefined): FaultCode | null {
  const known = CODE_ALIASES.find(([codes]) => codes.test(error ?? ''))?.[1] ?? error ?? '';
  return Object.hasOwn(FAULTS, known) ? (known as FaultCode) : null;
}

export const describeFault = (code: FaultCode): FaultDescription => FAULTS[code];

/**
 * Connection error codes that show that the whole network rejects this host, not just one peer. If
 * one of these errors occurs, any other connection failures are assumed to have the same cause.
 */
const NETWORK_REJECTION_CODES: readonly string[] = [
  'removed',
  'new-password',
  'no-certificate',
  'name-held',
] satisfies FaultCode[];

/** The reasons why this host is not a member, according to its own signed records. */
const LOCAL_MEMBER_FAULTS = {
  removed: 'this host was removed from the network',
  replaced: "this host's key was revoked because another host took over its peer name",
  uncertified: 'this host has no certificate for the network',
  unsupported: "this host's certificate has a restriction that this version cannot enforce",
  shadowed: "this host's peer name is registered to a different host key",
} as const;

/** Returns why this host is not a member and a suggested fix, or null if it is a member. */
export function explainLocalMemberStatus(
  status: MembershipReport['Status'],
): { readonly fault: string; readonly fix: string } | null {
  if (status === 'member') return null;
  const fix =
    status === 'unsupported' ? 'upgrade Weave Net on this host' : rejoinThisHost('', 0, 'cut off');
  return { fault: LOCAL_MEMBER_FAULTS[status], fix };
}

/**
 * Checks whether the network rejects this host, for example because the host was removed. If so,
 * returns the reason and a suggested fix. Returns null if any connection is established, or if no
 * connection failed for such a reason.
 */
export function explainNetworkRejection(
  connections: readonly { readonly state: string; readonly code: string | null }[],
): { readonly fault: string; readonly fix: string } | null {
  if (connections.some(({ state }) => state === 'established')) return null;
  const code = connections.find((one) => NETWORK_REJECTION_CODES.includes(one.code ?? ''))
    ?.code as FaultCode;
  if (code === undefined) return null;
  return { fault: FAULTS[code].text, fix: FAULTS[code].fix('', 0, 'cut off') };
}

/**
 * Error codes that explain why a connection is still pending. If a pending connection has none of
 * these codes, its UDP port is assumed to be blocked.
 */
const PENDING_REASON_CODES: ReadonlySet<string | null> = new Set<FaultCode>([
  'addresses-first',
  'data-path-lost',
]);

/**
 * Describes why a connection is not working, and suggests a fix.
 * @param extra The connection's entry in `WeaveNet.Connections`. Undefined if the report comes from
 *   a Weave Net 2 router.
 */
export function explainConnectionFault(
  { Address, State, Info, Outbound }: ConnectionStatusReport,
  extra: ExtendedStatusReport['Connections'][number] | undefined,
  membership: MembershipState,
): { readonly fault: string; readonly fix: string | null } {
  const error = extra?.ErrorCode ?? null;
  const code =
    State === 'pending' && !PENDING_REASON_CODES.has(error) ? 'no-datagrams' : toFaultCode(error);
  if (code === null) return { fault: Info.trim() || State, fix: null };
  const { text, fix } = describeFault(code);
  const reason = code === 'no-datagrams' ? (extra?.OverlayReason ?? null) : null;
  // Keep an unresolvable target exactly as the user typed it, so that `weave forget` matches it.
  const host = code === 'unresolvable' ? Address : parseTargetHost(Address);
  const port = (Outbound && parseEndpoint(Address)?.port) || DEFAULT_MESH_PORT;
  // If no router has ever responded at this address, the address may just be an outdated entry in
  // the user's peer list. In that case, also suggest `weave forget`.
  const isUnknown = Outbound && extra?.Peer === null && /^tcp-/.test(code);
  const orForget = `; if that host no longer exists, run ${forget(host, port)} here`;
  return {
    fault: `${text}${reason === null ? '' : ` (${reason})`}`,
    fix: `${fix(host, port, membership)}${isUnknown ? orForget : ''}`,
  };
}

/**
 * Reports whether the remote host has not responded yet, which suggests that a firewall is blocking
 * the connection.
 */
export function isPeerUnresponsive(
  { State }: ConnectionStatusReport,
  extra: ExtendedStatusReport['Connections'][number] | undefined,
): boolean {
  const error = extra?.ErrorCode ?? '';
  const isUnanswered = error === '' || toFaultCode(error) === 'tcp-etimedout';
  return State !== 'established' && (State === 'pending' || isUnanswered);
}

/** Reports whether a connection carries its datagrams over TCP because it has no UDP path. */
export const isConnectionOverTcp = (
  extra: ExtendedStatusReport['Connections'][number] | undefined,
): boolean => extra?.ErrorCode === 'over-tcp';

/**
 * Returns the UDP port of a connection's peer. An inbound connection comes from an ephemeral port,
 * so the peer is then assumed to use the same port as this host.
 */
export const getPeerUdpPort = (
  { Address, Outbound }: ConnectionStatusReport,
  localPort: number,
): number => (Outbound && parseEndpoint(Address)?.port) || localPort;

/**
 * Reports whether a connection is established but receives no heartbeats over fastdp (the kernel
 * fast path).
 */
export function isFastdpHeartbeatMissing(
  { State }: ConnectionStatusReport,
  extra: ExtendedStatusReport['Connections'][number] | undefined,
): boolean {
  return State === 'established' && extra?.FastdpError?.startsWith('no heartbeat') === true;
}
