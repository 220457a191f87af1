/**
 * What can be wrong on a host and between hosts, and what repairs it: one row for each code. `weave
 * doctor`, `weave status`, the status page and /readyz all take their sentences from here.
 */

import { formatEndpoint, type Ip, parseEndpoint } from '../core/ip.js';
import { BASE_PORT } from '../core/ports.js';
import { hostOf } from '../core/target-address.js';
import { DEFAULT_BRIDGE_NAME as BRIDGE } from './host-resources.js';
import type { ReportConnection, ReportExtras } from './report.js';

/** How far this host has come into a network. Who leaves one for a new host loses addresses. */
export type Standing = 'new' | 'cut off' | 'connected';

/**
 * @param host or whatever else the fault is about
 * @param number port at which the host is called, or the figure that the fault is about
 * @returns a command, or a sentence with commands in quotes. Both work when they are pasted:
 *   test/support/remedies.ts has a row for each.
 */
type Remedy = (host: string, number: number, standing: Standing) => string;

export interface Fault {
  /** A sentence without full stop. */
  readonly text: string;
  readonly fix: Remedy;
}

/** It may also have been removed, and is in other hands now. */
const letIn: Remedy = (host) =>
  `if ${host} belongs to this network, run 'weave join-token' on this host; then run 'weave stop' and ` +
  `the printed line on ${host}`;

/** One of the two was installed again, or the network was started with another password. */
const comeTogether: Remedy = (host, port, standing) =>
  ({
    new:
      `run 'weave join-token' on ${host}; then run 'weave stop' and the printed line on this host. If ` +
      `${host} runs Weave Net 2, run 'weave stop' and 'weave launch --password=PASSWORD ${host}' here instead`,
    'cut off':
      `run 'weave join-token' on the host whose network is to stay, this one or ${host}; then run ` +
      "'weave stop' and the printed line on the other one",
    connected:
      `${letIn(host, port, standing)}. If it runs Weave Net 2, launch it with the password of this ` +
      'network instead',
  })[standing];

const comeBack: Remedy = () =>
  "run 'weave join-token' on another host; then run 'weave stop' and the printed line on this one";

/** @param host as the status shows it */
const forget = (host: string, port: number): string =>
  `'weave forget ${port === BASE_PORT ? host : formatEndpoint({ ip: host as Ip, port })}'`;

const checkRoute: Remedy = (host) => `check the route with 'ip route get ${host}'`;

/** Those of connections have the code with which the connection failed. */
const FAULTS = {
  'no-tun': {
    text: '/dev/net/tun is missing, which the router needs',
    fix: () => 'modprobe tun',
  },
  'no-router': { text: 'no router is running on this host', fix: () => 'weave launch' },
  'port-taken': {
    text: 'no router is running on this host, and another program is using port 6783',
    fix: () =>
      "'ss -lntup sport = :6783' names it: stop it, or run 'weave launch --port PORT' on all hosts",
  },
  'not-root': { text: "couldn't look", fix: () => 'sudo weave doctor' },
  'forwarding-off': {
    text: 'off, so workloads reach no other networks through this host. That is no fault; to change it:',
    fix: (key) => `sysctl -w ${key}=1`,
  },
  'names-silent': {
    text: "names of workloads can't be looked up",
    fix: () => "see 'weave status dns' and the router's log",
  },
  'path-mtu': {
    text: 'workloads send packets that are larger than the path MTU of',
    fix: (_host, mtu) => `ip link set ${BRIDGE} mtu ${mtu}`,
  },
  'tcp-econnrefused': {
    text: 'no router is running there',
    // From outside, a host that was reset or installed again looks like one that was stopped.
    fix: () =>
      "run 'weave launch' on that host, or if it was reset or installed again, what 'weave join-token' " +
      'prints here',
  },
  'tcp-etimedout': {
    text: 'no answer',
    fix: (_host, port) =>
      `if it is up, open its firewall: 'ufw allow ${port}/tcp' and 'ufw allow ${port}/udp'`,
  },
  'tcp-ehostunreach': { text: 'no route to host', fix: checkRoute },
  unresolvable: {
    text: "its name doesn't resolve",
    fix: (host) => `correct it: 'weave forget ${host}', then 'weave connect RIGHT_HOST'`,
  },
  'not-weave': {
    text: 'it closed the connection: no Weave router, or a different password',
    fix: () => "run 'weave status' on that host",
  },
  lossy: {
    text: 'packet loss',
    fix: (host) =>
      `'weave ping ${host} --sweep' shows if it depends on the packet size, 'ip -s link' if the ` +
      'network card has errors',
  },
  slow: { text: 'round trip', fix: (host) => `weave ping ${host}` },
  'multicast-limit': {
    text: 'above its limit were lost',
    fix: () => 'have it send fewer, larger packets, or divide the work among several workloads',
  },
  'multicast-copies': {
    text: 'copies for hosts that get every group were lost',
    fix: () => "'weave status multicast' says which hosts, and why",
  },
  'other-program': {
    text: 'another program is using its port',
    fix: (_host, port) => `on that host, 'ss -lntp sport = :${port}' names it: stop it`,
  },
  'not-connected': {
    text: "a Weave router responds; this host isn't connected to it",
    fix: (host) => `weave connect ${host}`,
  },
  namesake: {
    text: 'another host has that name',
    fix: (peer) =>
      `if this one was installed again, run 'weave rmpeer ${peer}' five minutes after it was last seen`,
  },
  'data-path-lost': {
    text: 'data no longer gets through',
    fix: (host) =>
      `check the route with 'ip route get ${host}', and run 'weave doctor' there: it names a firewall that ` +
      'was closed',
  },
  'no-datagrams': {
    text: 'no UDP datagrams get through',
    fix: (_host, port) => `open UDP port ${port} on both hosts: 'ufw allow ${port}/udp'`,
  },
  'addresses-first': {
    text: 'no data yet: its addresses are compared with those of the others first',
    fix: () => "'weave ipam check' says what it waits for, if that takes long",
  },
  'wrong-password': { text: 'it has a different password', fix: comeTogether },
  'password-only-theirs': {
    text: 'it has a password, but this host has none',
    fix: comeTogether,
  },
  'password-only-ours': {
    text: 'it has no password, but this host has one',
    fix: letIn,
  },
  removed: { text: 'this host was removed from the network', fix: comeBack },
  'new-password': {
    text: "the network has a new password, which this host hasn't heard of",
    fix: comeBack,
  },
  'missed-password': {
    text: "it hasn't heard of the new password of this network",
    fix: (host, port) => comeTogether(host, port, 'connected'),
  },
  'original-over-ipv6': {
    text: 'it runs Weave Net 2, whose data needs IPv4',
    fix: (host, port) => `run ${forget(host, port)}, then 'weave connect IPV4_ADDRESS'`,
  },
  'name-collision': {
    text: 'it runs Weave Net 2 with the peer name of another host, as copied disks have',
    fix: () =>
      "on that host, run 'weave reset' and 'weave launch --name NAME', where NAME is like " +
      '82:00:00:00:00:01, and no other host has it',
  },
  'no-common-cipher': {
    text: 'the two hosts have no cipher in common',
    fix: () => 'launch both with the same --cipher, or without it',
  },
  'version-mismatch': {
    text: 'the two hosts have no protocol version in common',
    fix: () => 'launch both with the same --min-protocol-version, or without it',
  },
  'connected-to-self': { text: 'its address leads back to this host', fix: checkRoute },
} as const satisfies Readonly<Record<string, Fault>>;

export type FaultCode = keyof typeof FAULTS;
export const FAULT_CODES = Object.keys(FAULTS) as readonly FaultCode[];

/** Of the allocator, which has sentences with hosts and figures. */
const ADDRESS_REMEDIES = {
  'no-owners': () =>
    'start the missing hosts, or if there are fewer, launch with --ipalloc-init consensus=NUMBER',
  'not-told': () => "run 'weave connect HOST', where HOST has addresses or may vote",
  'cut-off': () =>
    "if they run, 'ip -br link' shows the cable, 'ip route' the route, and 'weave doctor' the firewall",
  'owner-gone': (host) => `if it is gone for good, run 'weave rmpeer ${host}' on any host`,
  'none-free': () => 'detach workloads, or attach these to another subnet',
  'range-disputed': (host) =>
    `on the one of the two that is to give its addresses up, this host or ${host}, run 'weave reset', and ` +
    'launch it again',
  'ranges-differ': (host) =>
    `run 'weave join-token' on the host whose addresses are to stay, this one or ${host}; then run ` +
    "'weave reset --force' and the printed line on the other one, and attach its workloads again",
  'used-twice': () => 'detach one of the two and attach it again: it gets another address',
  stranger: (address) =>
    `take ${address} from that workload, or attach it with 'weave attach ${address}/PREFIX WORKLOAD'`,
} as const satisfies Readonly<Record<string, (subject: string) => string>>;

export type AddressFaultCode = keyof typeof ADDRESS_REMEDIES;

/** @param code null: it ends by itself */
export const repairAddresses = (code: AddressFaultCode | null, subject: string): string | null =>
  code && ADDRESS_REMEDIES[code](subject);

/** Codes that mean the same. */
const SAME: readonly (readonly [RegExp, FaultCode])[] = [
  [/-timeout$/, 'tcp-etimedout'],
  [/^tcp-(enetunreach|ehostdown|enetdown)$/, 'tcp-ehostunreach'],
  [/^(EAI_\w+|ENOTFOUND)$|resol/, 'unresolvable'],
  [/^closed-during-handshake$/, 'not-weave'],
];

export function codeOf(error: string | null | undefined): FaultCode | null {
  const known = SAME.find(([codes]) => codes.test(error ?? ''))?.[1] ?? error ?? '';
  return Object.hasOwn(FAULTS, known) ? (known as FaultCode) : null;
}

export const faultOf = (code: FaultCode): Fault => FAULTS[code];

/** Why the whole network refuses a host, which explains all else that is wrong there. */
const REFUSALS: readonly string[] = ['removed', 'new-password'] satisfies FaultCode[];

/** @param connections of this host. @returns null: one is established, or none was refused so. */
export function explainRefusal(
  connections: readonly { readonly state: string; readonly code: string | null }[],
): { readonly fault: string; readonly fix: string } | null {
  if (connections.some(({ state }) => state === 'established')) return null;
  const code = connections.find((one) => REFUSALS.includes(one.code ?? ''))?.code as FaultCode;
  if (code === undefined) return null;
  return { fault: FAULTS[code].text, fix: FAULTS[code].fix('', 0, 'cut off') };
}

/** Of connections that carry no data, for a reason other than a closed port. */
const WHILE_PENDING: ReadonlySet<string | null> = new Set<FaultCode>([
  'addresses-first',
  'data-path-lost',
]);

/** @param extra of the same connection; undefined: Weave Net 2 reports none. */
export function explainFault(
  { Address, State, Info, Outbound }: ReportConnection,
  extra: ReportExtras['Connections'][number] | undefined,
  standing: Standing,
): { readonly fault: string; readonly fix: string | null } {
  const error = extra?.ErrorCode ?? null;
  const isHeard = standing === 'connected' && error === 'new-password';
  const code = isHeard
    ? 'missed-password'
    : State === 'pending' && !WHILE_PENDING.has(error)
      ? 'no-datagrams'
      : codeOf(error);
  if (code === null) return { fault: Info.trim() || State, fix: null };
  const { text, fix } = faultOf(code);
  const reason = code === 'no-datagrams' ? (extra?.OverlayReason ?? null) : null;
  // A name without an address is known only as it was written.
  const host = code === 'unresolvable' ? Address : hostOf(Address);
  const port = (Outbound && parseEndpoint(Address)?.port) || BASE_PORT;
  // Of hosts that have never answered, only the user's own list of peers tells.
  const isUnknown = Outbound && extra?.Peer === null && /^tcp-/.test(code);
  const orForget = `; if no such host exists any more, run ${forget(host, port)} here`;
  return {
    fault: `${text}${reason === null ? '' : ` (${reason})`}`,
    fix: `${fix(host, port, standing)}${isUnknown ? orForget : ''}`,
  };
}

/** @returns whether nothing has come from the other end so far, as behind a firewall. */
export function isSilent(
  { State }: ReportConnection,
  extra: ReportExtras['Connections'][number] | undefined,
): boolean {
  const error = extra?.ErrorCode ?? '';
  const isUnanswered = error === '' || codeOf(error) === 'tcp-etimedout';
  return State !== 'established' && (State === 'pending' || isUnanswered);
}

/** @returns whether frames arrive, but none that the other end's kernel sends by itself. */
export function isKernelSilent(
  { State }: ReportConnection,
  extra: ReportExtras['Connections'][number] | undefined,
): boolean {
  return State === 'established' && extra?.FastdpFault?.startsWith('no heartbeat') === true;
}
