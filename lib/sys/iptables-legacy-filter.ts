/**
 * Reads the iptables-legacy `filter` table, which `nft` does not show. If the table exists, a
 * packet must be accepted by both this table and nftables.
 * Source: linux/netfilter_ipv4/ip_tables.h, linux/netfilter/x_tables.h.
 */
import { checkSyscall, libc } from './libc.ts';
import { NativeMemory } from './native-memory.ts';
import { AF_INET, createSocket, SOCK_RAW } from './socket-options.ts';

const IPPROTO_RAW = 255;
const SOL_IP = 0;
const IPT_SO_GET_INFO = 64;
const IPT_SO_GET_ENTRIES = 65;
const TABLE_NAME_BYTES = 32;
/** Size and field offsets of `struct ipt_getinfo`. */
const INFO_BYTES = 84;
const ENTRY_POINT_AT = 36;
const UNDERFLOW_AT = 56;
const SIZE_AT = 80;
/** Offset of the entries in `struct ipt_get_entries`. */
const ENTRIES_AT = 40;
/** Field offsets in `struct ipt_entry`. */
const ENTRY = {
  sourceMask: 8,
  interfaceIn: 16,
  interfaceOut: 32,
  protocol: 80,
  negations: 83,
  targetOffset: 88,
  nextOffset: 90,
  bytes: 112,
} as const;
/** IPT_INV_VIA_IN, which stands for `! -i`. */
const NEGATED_INPUT_INTERFACE = 1;
const INTERFACE_NAME_BYTES = 16;
/** Field offsets in `struct xt_standard_target`. The standard target has an empty name. */
const TARGET = { name: 2, verdict: 32 } as const;
const HOOKS = { input: 1, forward: 2, output: 3 } as const;
/** Field offsets in `struct xt_entry_match` and in the `struct xt_udp` that follows it. */
const MATCH = {
  name: 2,
  firstSourcePort: 32,
  lastSourcePort: 34,
  firstPort: 36,
  lastPort: 38,
  negations: 40,
  udpBytes: 48,
} as const;
const IPPROTO_UDP = 17;
const ALL_PORTS = [0, 65535] as const;
const FIRST_UNPRIVILEGED_PORT = 1024;
const DROP = -1;
const ACCEPT = -2;

export interface IptablesLegacyFilter {
  /** Whether the INPUT chain's policy is DROP. */
  readonly dropsInput: boolean;
  readonly dropsForwarded: boolean;
  /** Input interfaces that appear in ACCEPT rules outside the INPUT chain. */
  readonly acceptedInputInterfaces: ReadonlySet<string>;
  /** Output interfaces for which a rule drops all packets. */
  readonly droppedOutputInterfaces: ReadonlySet<string>;
  /** Local UDP port ranges that ACCEPT rules allow. */
  readonly allowedUdpPorts: readonly AllowedUdpPortRange[];
}

interface AllowedUdpPortRange {
  /** The input interface, or an empty string for any interface. */
  readonly inputInterface: string;
  readonly first: number;
  readonly last: number;
}

/**
 * Reads and summarises the `filter` table. As a side effect, the kernel creates the table if it
 * does not exist.
 */
export function readIptablesLegacyFilter(): IptablesLegacyFilter {
  using stack = new DisposableStack();
  const fd = stack.adopt(createSocket(AF_INET, SOCK_RAW, IPPROTO_RAW), libc.close);
  const info = new NativeMemory(INFO_BYTES);
  info.setText(0, 'filter');
  getOption(fd, IPT_SO_GET_INFO, info);
  const size = info.getInt(SIZE_AT);
  const entries = new NativeMemory(ENTRIES_AT + size);
  entries.setText(0, 'filter');
  entries.setInt(TABLE_NAME_BYTES, size);
  getOption(fd, IPT_SO_GET_ENTRIES, entries);
  return parse(info, entries);
}

function getOption(fd: number, option: number, value: NativeMemory): void {
  const length = new NativeMemory(4);
  length.setInt(0, value.bytes.length);
  const result = libc.getsockopt(fd, SOL_IP, option, value.bytes, length.bytes);
  checkSyscall(result, 'getsockopt', 'iptables-legacy filter table');
}

function parse(info: NativeMemory, entries: NativeMemory): IptablesLegacyFilter {
  const verdictAt = (entry: number): number | null => {
    const target = entry + entries.getShort(entry + ENTRY.targetOffset);
    return entries.getText(target + TARGET.name, 1) === ''
      ? entries.getInt(target + TARGET.verdict)
      : null;
  };
  // A built-in chain's policy is stored as its last rule.
  const drops = (hook: number): boolean =>
    verdictAt(ENTRIES_AT + info.getInt(UNDERFLOW_AT + 4 * hook)) === DROP;
  const nameAt = (at: number): string => entries.getText(at, INTERFACE_NAME_BYTES);
  const negationsOf = (entry: number): number => entries.view.getUint8(entry + ENTRY.negations);
  // Tests whether a rule has no address, input interface, protocol, match or negated conditions.
  const isForAll = (entry: number): boolean =>
    entries.bytes.subarray(entry, entry + ENTRY.interfaceOut).every((byte) => byte === 0) &&
    entries.getShort(entry + ENTRY.protocol) === 0 &&
    negationsOf(entry) === 0 &&
    entries.getShort(entry + ENTRY.targetOffset) === ENTRY.bytes;
  const isIn = (hook: number, entry: number): boolean =>
    entry - ENTRIES_AT >= info.getInt(ENTRY_POINT_AT + 4 * hook) &&
    entry - ENTRIES_AT <= info.getInt(UNDERFLOW_AT + 4 * hook);
  const allowedUdpPorts: AllowedUdpPortRange[] = [];
  const noteOpen = (entry: number): void => {
    const protocol = entries.getShort(entry + ENTRY.protocol);
    const matchBytes = entries.getShort(entry + ENTRY.targetOffset) - ENTRY.bytes;
    const match = entry + ENTRY.bytes;
    const isOfPorts =
      matchBytes === MATCH.udpBytes &&
      entries.getText(match + MATCH.name, 29) === 'udp' &&
      entries.view.getUint8(match + MATCH.negations) === 0 &&
      // A client's source port is unknown, so the rule must accept all unprivileged ones.
      entries.getShort(match + MATCH.firstSourcePort) <= FIRST_UNPRIVILEGED_PORT &&
      entries.getShort(match + MATCH.lastSourcePort) === ALL_PORTS[1];
    const hasSource = entries.getInt(entry + ENTRY.sourceMask) !== 0;
    if (negationsOf(entry) !== 0 || (protocol !== 0 && protocol !== IPPROTO_UDP)) return;
    if (!isOfPorts && (matchBytes > 0 || hasSource)) return;
    const [first, last] = isOfPorts
      ? [entries.getShort(match + MATCH.firstPort), entries.getShort(match + MATCH.lastPort)]
      : ALL_PORTS;
    allowedUdpPorts.push({ inputInterface: nameAt(entry + ENTRY.interfaceIn), first, last });
  };
  const acceptedInputInterfaces = new Set<string>();
  const droppedOutputInterfaces = new Set<string>();
  let at = ENTRIES_AT;
  while (at + ENTRY.bytes <= entries.bytes.length) {
    const verdict = verdictAt(at);
    // Treat every rule outside the FORWARD and OUTPUT chains as an input rule. This includes
    // user-defined chains, because the INPUT chain may jump to them.
    const isInput = !isIn(HOOKS.forward, at) && !isIn(HOOKS.output, at);
    const isInputNegated = (negationsOf(at) & NEGATED_INPUT_INTERFACE) !== 0;
    if (verdict === ACCEPT && !isIn(HOOKS.input, at) && !isInputNegated) {
      acceptedInputInterfaces.add(nameAt(at + ENTRY.interfaceIn));
    }
    if (verdict === ACCEPT && isInput) noteOpen(at);
    if (verdict === DROP && isForAll(at))
      droppedOutputInterfaces.add(nameAt(at + ENTRY.interfaceOut));
    const next = entries.getShort(at + ENTRY.nextOffset);
    if (next === 0) break;
    at += next;
  }
  return {
    dropsInput: drops(HOOKS.input),
    dropsForwarded: drops(HOOKS.forward),
    acceptedInputInterfaces,
    droppedOutputInterfaces,
    allowedUdpPorts,
  };
}
