/** Test fixture with two connected data planes, and helpers that build workload frames. */
import type { DataCipher } from '../../../mesh/transport/overlay-transport.ts';
import { DataPlaneNetwork, type DataPlaneNode, setRoutes } from './data-planes.ts';
import { ethernet, ipv4Packet, MAC_A, MAC_B, MAC_BROADCAST } from './frames.ts';

export const ALL_CIPHERS: readonly DataCipher[] = ['none', 'nacl', 'aes-256-gcm'];
export const KEY = new Uint8Array(32).fill(7);
export const NAME_A = 0x8200_0000_0001;
export const NAME_B = 0x8200_0000_0002;
export const NAME_C = 0x8200_0000_0003;

export interface DataPlanePair {
  readonly network: DataPlaneNetwork;
  readonly a: DataPlaneNode;
  readonly b: DataPlaneNode;
  readonly aId: number;
  readonly bId: number;
}

/** Connects two data planes and runs them until the connection is established. */
export function pair(
  cipher: DataCipher,
  change: (network: DataPlaneNetwork) => void = () => {},
): DataPlanePair {
  const network = new DataPlaneNetwork();
  change(network);
  const a = network.addNode(NAME_A);
  const b = network.addNode(NAME_B);
  setRoutes(network, [[a, b]]);
  const [aId, bId] = network.connect(a, b, cipher === 'none' ? null : KEY, cipher);
  network.run(400);
  return { network, a, b, aId, bId };
}

export const arp = (source: number) =>
  ethernet(0x0806, new Uint8Array(28).fill(1), source, MAC_BROADCAST);
export const udp = (bytes: number, df: boolean, source = MAC_A, destination = MAC_B) =>
  ethernet(0x0800, ipv4Packet({ payloadBytes: bytes - 20, df }), source, destination);

/** Exchanges ARP frames so that both ends learn both MAC addresses. */
export function exchangeArp({ network, a, b }: DataPlanePair): void {
  network.capture(a, arp(MAC_A));
  network.run(5);
  network.capture(b, arp(MAC_B));
  network.run(5);
  a.tap.frames.length = 0;
  b.tap.frames.length = 0;
}
