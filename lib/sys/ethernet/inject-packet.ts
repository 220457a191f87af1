/**
 * Injects packets into the kernel's network stack, as if they had been received on an interface or
 * sent by this host.
 */
import { ipFromBytes } from '../../core/ip.ts';
import { SocketAddress } from '../../core/socket-address.ts';
import { BpfProgram } from '../bpf/bpf.ts';
import { BpfAssembler } from '../bpf/bpf-assembler.ts';
import { checkSyscall, Errno, errno, libc, sysError } from '../libc.ts';
import { NativeMemory, SOCKADDR_BYTES } from '../native-memory.ts';
import {
  AF_INET,
  AF_INET6,
  createSocket,
  SOCK_RAW,
  SOL_SOCKET,
  setIntSocketOption,
} from '../socket-options.ts';

const CLONE_REDIRECT = 13;
/** BPF_F_INGRESS: redirects the frame to the device's receive path instead of transmitting it. */
const BPF_F_INGRESS = 1;
const IPPROTO_RAW = 255;
const SO_BINDTOIFINDEX = 62;

/**
 * Loads an eBPF program whose `testRun` injects a frame into an interface's receive path. The
 * caller must close it. Source: bpf-helpers(7), bpf_clone_redirect.
 * @throws {SysError} If the interface does not exist or eBPF programs cannot be loaded.
 */
export function loadIngressInjector(interfaceName: string): BpfProgram {
  const index = libc.ifNameToIndex(interfaceName);
  if (index === 0) throw sysError('if_nametoindex', interfaceName);
  const code = new BpfAssembler()
    .set(2, index)
    .set(3, BPF_F_INGRESS)
    .call(CLONE_REDIRECT)
    .set(0, 0);
  return BpfProgram.load('weave_receive', code.exit().assemble());
}

/** Injects a single frame; see `loadIngressInjector`. */
export function injectIngressFrame(interfaceName: string, frame: Uint8Array): void {
  using program = loadIngressInjector(interfaceName);
  program.testRun(frame);
}

/**
 * Sends a complete IP packet through a raw socket. Returns false if the firewall rejected it.
 * @param egress The interface to use. The kernel ignores a raw packet's source address and ports
 *   when it chooses a route, so the packet may otherwise leave elsewhere than a real one would.
 */
export function sendRawIpPacket(packet: Uint8Array, egress?: string): boolean {
  const isIpv6 = (packet[0] as number) >> 4 === 6;
  const domain = isIpv6 ? AF_INET6 : AF_INET;
  using stack = new DisposableStack();
  const fd = stack.adopt(createSocket(domain, SOCK_RAW, IPPROTO_RAW, 'raw'), libc.close);
  if (egress !== undefined) {
    setIntSocketOption(fd, SOL_SOCKET, SO_BINDTOIFINDEX, libc.ifNameToIndex(egress));
    const source = isIpv6 ? packet.subarray(8, 24) : packet.subarray(12, 16);
    const from = new NativeMemory(SOCKADDR_BYTES);
    const address = SocketAddress.of({ ip: ipFromBytes(source), port: 0 });
    // Binding selects the source-based routing rules. If it fails, the interface still applies.
    libc.bind(fd, from.bytes, from.setSocketAddress(0, address));
  }
  const destination = isIpv6 ? packet.subarray(24, 40) : packet.subarray(16, 20);
  const to = new NativeMemory(SOCKADDR_BYTES);
  // Raw sockets do not use a port number.
  const bytes = to.setSocketAddress(0, SocketAddress.of({ ip: ipFromBytes(destination), port: 0 }));
  const sent = libc.sendto(fd, packet, packet.length, 0, to.bytes, bytes);
  if (sent < 0 && errno() === Errno.EPERM) return false;
  checkSyscall(sent, 'sendto', 'raw');
  return true;
}
