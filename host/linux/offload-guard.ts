/**
 * Drops frames whose offload requests would change a field that the firewall has checked.
 *
 * A VM, or a process with CAP_NET_RAW, supplies a virtio header with each frame. The header can ask
 * for a checksum at any offset, such as that of a port number, or for segmentation, which repairs
 * an invalid IP length. The kernel or a NIC does this work after the last filter: when the frame
 * leaves the host, enters a VM or is fragmented. nftables cannot see the request, so an eBPF
 * program checks it where the frame enters. It stays attached while the router is stopped.
 *
 * The rules are those of `TransportHeader` in fastdp/packet/transport-protocol.ts.
 * Source: `virtio_net_hdr_to_skb` in linux/virtio_net.h; `skb_checksum_help` in net/core/dev.c.
 */

import type { Env } from '../../lib/core/env.ts';
import { errorCode, errorText } from '../../lib/core/errors.ts';
import {
  IPV4_FRAGMENT_MASK,
  IPV6_OPTION_HEADERS,
  PROTOCOLS_WITHOUT_OFFLOADS,
} from '../../lib/core/ip.ts';
import { BpfProgram } from '../../lib/sys/bpf/bpf.ts';
import { BpfAssembler, type Register } from '../../lib/sys/bpf/bpf-assembler.ts';
import { readKernelBitOffsets } from '../../lib/sys/bpf/btf.ts';
import {
  attachProgram,
  detachProgram,
  listAttachedPrograms,
  TcVerdict,
} from '../../lib/sys/netlink/traffic-control.ts';
import { isWeaveBridgePort } from './interface-names.ts';
import type { LinkState } from './link-state.ts';
import { type NetnsHandle, runInsideNetns } from './netns-manager.ts';

const PROGRAM_NAME = 'weave_offloads';

export class BpfOffloadGuard {
  readonly #host: NetnsHandle;
  readonly #env: Env;
  /** The program, which is loaded on first use and shared by all interfaces. */
  #program: BpfProgram | null = null;
  #code: Uint8Array | null = null;
  /** The reason why each interface is unguarded, by index, or null if it is guarded. */
  readonly #failures = new Map<number, string | null>();

  constructor(host: NetnsHandle, env: Env) {
    this.#host = host;
    this.#env = env;
  }

  /** Guards an interface, or records the failure. Idempotent. */
  attach({ index, name }: Pick<LinkState, 'index' | 'name'>): void {
    try {
      // A hypervisor may delete the qdisc of its own port, and the program with it.
      const wasAttached = this.#failures.get(index) === null;
      if (wasAttached && (isWeaveBridgePort(name) || this.isAttached(index))) return;
      this.#code ??= buildProgram();
      this.#program ??= BpfProgram.load(PROGRAM_NAME, this.#code);
      const program = this.#program;
      runInsideNetns(this.#host, () => attachProgram(index, 'in', program));
      this.#failures.set(index, null);
    } catch (error) {
      if (errorCode(error) === 'ENODEV') return;
      if (this.failure === null)
        this.#env.log.warn('cannot check offload requests', { error: errorText(error) });
      this.#failures.set(index, `${name}: ${errorText(error)}`);
    }
  }

  /** Guards these interfaces, and forgets the failures of all others. */
  async reconcile(links: readonly LinkState[]): Promise<void> {
    const wanted = new Set(links.map(({ index }) => index));
    for (const index of this.#failures.keys()) if (!wanted.has(index)) this.#failures.delete(index);
    for (const link of links) {
      // The kernel takes milliseconds to attach a program, so let other work run in between.
      if (!this.#failures.has(link.index)) await new Promise(setImmediate);
      this.attach(link);
    }
  }

  isAttached(index: number): boolean {
    const programs = runInsideNetns(this.#host, () => listAttachedPrograms(index, 'in'));
    return programs.some(({ name }) => name === PROGRAM_NAME);
  }

  detach(index: number): void {
    runInsideNetns(this.#host, () => detachProgram(index, 'in', PROGRAM_NAME));
  }

  /** Releases the program. The interfaces stay guarded. */
  close(): void {
    this.#program?.close();
    this.#program = null;
  }

  /** An unguarded interface and the reason, or null if all are guarded. */
  get failure(): string | null {
    return this.#failures.values().find((reason) => reason !== null) ?? null;
  }
}

const Helper = { loadBytes: 26, probeReadKernel: 113 } as const;
/** Field offsets in `struct __sk_buff`. */
const Packet = { length: 0, etherType: 16, segmentBytes: 176 } as const;
/** Stack offsets of a header from the frame, and of a copy of part of `struct sk_buff`. */
const Stack = { header: -16, skb: -256 } as const;
const EtherType = { ipv4: 0x0800, arp: 0x0806, vlan: 0x8100, qinq: 0x88a8, ipv6: 0x86dd } as const;
const TCP = 6;
const UDP = 17;
const CHECKSUM_PARTIAL = 3;
/** The most VLAN tags, and the most IPv6 extension headers, that the program skips. */
const MAX_HEADERS = 6;

const CONTEXT: Register = 6;
/** The offset of the header that is being parsed. */
const OFFSET: Register = 7;
const PROTOCOL: Register = 8;
const CHECKSUM_STATE: Register = 9;

function buildProgram(): Uint8Array {
  // eBPF has no stable interface for these fields, so copy them from the kernel's own structure.
  const fields = ['ip_summed', 'csum_start', 'csum_offset', 'mac_header'] as const;
  const bits = readKernelBitOffsets('sk_buff', fields);
  const offsets = fields.map((field) => bits[field] >>> 3);
  const from = Math.min(...offsets) & ~7;
  const slotOf = (field: keyof typeof bits): number => Stack.skb + (bits[field] >>> 3) - from;
  const code = new BpfAssembler()
    .copy(CONTEXT, 1)
    .stackAddress(1, Stack.skb)
    .set(2, (Math.max(...offsets) | 7) + 1 - from)
    .copy(3, CONTEXT)
    .addConstant(3, from)
    .call(Helper.probeReadKernel)
    .jumpIf(0, '!=', 0, 'drop')
    .load(1, CHECKSUM_STATE, 10, slotOf('ip_summed'))
    .shiftRight(CHECKSUM_STATE, bits.ip_summed & 7)
    .and(CHECKSUM_STATE, 3)
    .jumpIf(CHECKSUM_STATE, '==', CHECKSUM_PARTIAL, 'offloaded')
    .load(4, 1, CONTEXT, Packet.segmentBytes)
    .jumpIf(1, '==', 0, 'pass')
    .label('offloaded');
  findTransportHeader(code);
  code
    .jumpIf(CHECKSUM_STATE, '!=', CHECKSUM_PARTIAL, 'pass')
    // Both `csum_start` and `mac_header` count from the start of the kernel's buffer.
    .load(2, 1, 10, slotOf('mac_header'))
    .add(OFFSET, 1)
    .load(2, 1, 10, slotOf('csum_start'))
    .load(2, 2, 10, slotOf('csum_offset'));
  checkChecksumPosition(code);
  code.label('drop').set(0, TcVerdict.drop).exit();
  code.label('pass').set(0, TcVerdict.next).exit();
  return code.assemble();
}

/** Emits code that sets OFFSET and PROTOCOL, or drops a frame that may not use offloads. */
function findTransportHeader(code: BpfAssembler): void {
  code.set(OFFSET, 14).set(PROTOCOL, -1).load(4, 1, CONTEXT, Packet.etherType);
  for (let tag = 0; tag <= MAX_HEADERS; tag++) {
    code
      .networkOrder(1, 16)
      .jumpIf(1, '==', EtherType.ipv4, 'ipv4')
      .jumpIf(1, '==', EtherType.ipv6, 'ipv6')
      .jumpIf(1, '==', EtherType.arp, 'drop')
      .jumpIf(1, '==', EtherType.vlan, `tag ${tag}`)
      .jumpIf(1, '!=', EtherType.qinq, 'transport')
      .label(`tag ${tag}`);
    loadHeader(code, 4);
    code.load(2, 1, 10, Stack.header + 2).addConstant(OFFSET, 4);
  }
  code.jump('drop').label('ipv6');
  loadHeader(code, 8);
  code.load(1, PROTOCOL, 10, Stack.header + 6).addConstant(OFFSET, 40);
  checkGsoLength(code, 4, 'extensions');
  for (let header = 0; header <= MAX_HEADERS; header++) {
    for (const type of IPV6_OPTION_HEADERS) code.jumpIf(PROTOCOL, '==', type, `skip ${header}`);
    code.jump('transport').label(`skip ${header}`);
    loadHeader(code, 2);
    code.load(1, PROTOCOL, 10, Stack.header).load(1, 1, 10, Stack.header + 1);
    code.addConstant(1, 1).shiftLeft(1, 3).add(OFFSET, 1);
  }
  code.jump('drop').label('ipv4');
  loadHeader(code, 10);
  checkGsoLength(code, 2, 'fragment');
  code.load(2, 1, 10, Stack.header + 6).networkOrder(1, 16);
  code.jumpIf(1, 'bits', IPV4_FRAGMENT_MASK, 'drop');
  code.load(1, 1, 10, Stack.header).and(1, 0xf).shiftLeft(1, 2).jumpIf(1, '<', 20, 'drop');
  code.add(OFFSET, 1).load(1, PROTOCOL, 10, Stack.header + 9);
  code.label('transport');
  for (const protocol of PROTOCOLS_WITHOUT_OFFLOADS) code.jumpIf(PROTOCOL, '==', protocol, 'drop');
}

/** Emits code that drops a GSO frame unless the IP length at `field` reaches from OFFSET to its end. */
function checkGsoLength(code: BpfAssembler, field: number, next: string): void {
  code
    .load(4, 1, CONTEXT, Packet.segmentBytes)
    .jumpIf(1, '==', 0, next)
    .load(2, 1, 10, Stack.header + field)
    .networkOrder(1, 16)
    .load(4, 2, CONTEXT, Packet.length)
    .add(1, OFFSET)
    .jumpIfRegister(1, '==', 2, next)
    // BIG TCP writes a length of 0 if the real one does not fit.
    .jumpIfRegister(1, '!=', OFFSET, 'drop')
    .addConstant(1, 0xffff)
    .jumpIfRegister(2, '<=', 1, 'drop')
    .label(next);
}

/** Emits code that jumps to `pass` if the checksum's start (R1) and offset (R2) are harmless. */
function checkChecksumPosition(code: BpfAssembler): void {
  code
    .jumpIfRegister(1, '==', OFFSET, 'own checksum')
    .jumpIf(PROTOCOL, '==', TCP, 'drop')
    .addConstant(OFFSET, 8)
    .jumpIfRegister(1, '>=', OFFSET, 'pass')
    .jump('drop')
    .label('own checksum')
    .jumpIf(PROTOCOL, '==', TCP, 'tcp')
    .jumpIf(PROTOCOL, '==', UDP, 'udp')
    .jumpIf(2, '>=', 4, 'pass')
    .jump('drop');
  code.label('udp').jumpIf(2, '==', 6, 'pass').jump('drop');
  code.label('tcp').jumpIf(2, '==', 16, 'pass');
}

/** Emits code that copies the start of the header at OFFSET to the stack. */
function loadHeader(code: BpfAssembler, bytes: number): void {
  code.copy(1, CONTEXT).copy(2, OFFSET).stackAddress(3, Stack.header).set(4, bytes);
  code.call(Helper.loadBytes).jumpIf(0, '!=', 0, 'drop');
}
