/**
 * Captures and sends DHCP frames on an interface with a packet socket. This leaves UDP port 67 free
 * for other servers and bypasses the firewall. Source: packet(7).
 */
import { type ClassicBpfInstruction, ClassicBpfOpcode } from '../udp/socket-filter.ts';
import { PacketSocket } from './packet-socket.ts';

const ETH_P_IPV4 = 0x0800;
const MAX_BYTES = 1514;

/** A socket filter that accepts UDP to port 67 or 68 in IPv4 packets without IP options. */
const DHCP_ONLY: readonly ClassicBpfInstruction[] = [
  [ClassicBpfOpcode.loadByte, 0, 0, 14],
  [ClassicBpfOpcode.jumpIfEqual, 0, 5, 0x45],
  [ClassicBpfOpcode.loadByte, 0, 0, 23],
  [ClassicBpfOpcode.jumpIfEqual, 0, 3, 17],
  [ClassicBpfOpcode.loadHalf, 0, 0, 36],
  [ClassicBpfOpcode.jumpIfEqual, 2, 0, 67],
  [ClassicBpfOpcode.jumpIfEqual, 1, 0, 68],
  [ClassicBpfOpcode.returnConstant, 0, 0, 0],
  [ClassicBpfOpcode.returnConstant, 0, 0, MAX_BYTES],
];

export class DhcpSocket extends PacketSocket {
  /** @throws {SysError} `ENODEV` if the interface does not exist. */
  constructor(interfaceName: string) {
    super(interfaceName, ETH_P_IPV4, DHCP_ONLY);
  }
}
