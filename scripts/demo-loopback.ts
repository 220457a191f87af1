/**
 * The demo for a machine without namespaces, a TAP device or the system tools. It runs the mesh and
 * the data plane of two hosts in this process, and prints what it observes.
 *
 *   in-memory port ── host1 ── TCP and UDP on 127.0.0.1 ── host2 ── in-memory port
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { startPeer } from '../bench/micro/start-peer.ts';
import { systemClock } from '../lib/core/clock.ts';
import {
  generateNetworkPassword,
  parseNetworkPassword,
} from '../lib/core/crypto/network-password.ts';
import { errorText } from '../lib/core/errors.ts';
import { formatMac } from '../lib/core/mac.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import { systemRandom } from '../lib/sys/random.ts';
import { resolveTarget } from '../mesh/io/resolve-target.ts';

const LOOPBACK = '127.0.0.1';
const STEP_TIMEOUT_MS = 30_000;
const ETHERNET_HEADER_BYTES = 14;
/** The EtherType that IEEE 802 reserves for local experiments. */
const ETHER_TYPE = Buffer.of(0x88, 0xb5);
const BROADCAST = Buffer.alloc(6, 0xff);

const password = parseNetworkPassword(Buffer.from(generateNetworkPassword(systemRandom)));

type Host = Awaited<ReturnType<typeof startHost>>;

/** Starts a host that records each frame on its port, with the UDP datagram that carried it. */
async function startHost(index: number) {
  const deliveries: { frame: Buffer; datagram: Buffer }[] = [];
  let datagram = Buffer.alloc(0);
  const write = (buffer: Uint8Array, offset: number, bytes: number): boolean => {
    deliveries.push({ frame: Buffer.copyBytesFrom(buffer, offset, bytes), datagram });
    return true;
  };
  const peer = await startPeer({ index, host: LOOPBACK, port: 0, password, tap: { write } });
  // Copy each datagram before the data plane decrypts it in place.
  peer.overlay.socket.prependListener('message', (message) => {
    datagram = Buffer.from(message);
  });
  return { ...peer, deliveries, workloadMac: Buffer.of(2, 0, 0, 0, 0, index) };
}

/** Polls until `find` returns a value, and throws if that takes too long. */
async function waitFor<T>(what: string, find: () => T | undefined): Promise<T> {
  const deadlineMs = performance.now() + STEP_TIMEOUT_MS;
  while (performance.now() < deadlineMs) {
    const found = find();
    if (found !== undefined) return found;
    await sleep(10);
  }
  throw new Error(`timed out waiting for ${what}`);
}

const dataPlaneStatus = (host: Host) => host.overlay.plane.status(systemClock.nowMs());

async function showConnection({ nickname, runner }: Host): Promise<void> {
  const { outbound, address, peer, state, protocolVersion, attributes } = await waitFor(
    'the handshake',
    () => {
      const { routes, connections } = runner.status();
      return connections.find(({ peer }) => routes.unicast.some(({ dest }) => dest === peer?.name));
    },
  );
  console.log(
    `   ${nickname} ${outbound ? '->' : '<-'} ${peer?.nickname} at ${address}: ${state}, protocol ${protocolVersion}, ${attributes['cipher']}`,
  );
}

function showMacTable(host: Host): void {
  const { peers } = host.runner.status();
  const nicknameOf = (peer: PeerName) => peers.find(({ name }) => name === peer)?.nickname;
  const entries = dataPlaneStatus(host).macs.map(
    ({ mac, peer }) => `${formatMac(mac)} on ${nicknameOf(peer)}`,
  );
  console.log(`   ${host.nickname}'s MAC table: ${entries.join(', ') || 'empty'}`);
}

/** Sends a frame from one host's port to the other's, and returns the datagram that carried it. */
async function showFrame(from: Host, to: Host, destination: Buffer, text: string): Promise<Buffer> {
  from.overlay.sendFrame(
    Buffer.concat([destination, from.workloadMac, ETHER_TYPE, Buffer.from(text)]),
  );
  const { frame, datagram } = await waitFor('a frame', () => to.deliveries.shift());
  if (datagram.includes(text)) throw new Error('a frame was sent unencrypted');
  console.log(
    `   On the wire:       ${datagram.length} bytes, …${datagram.subarray(-22).toString('hex')}`,
  );
  console.log(
    `   On ${to.nickname}'s port:   ${frame.length} bytes, "${frame.subarray(ETHERNET_HEADER_BYTES)}"`,
  );
  showMacTable(to);
  return datagram;
}

async function demo(): Promise<void> {
  console.log('Demo: two hosts in one process, with loopback sockets and in-memory ports.');
  const host1 = await startHost(1);
  const host2 = await startHost(2);

  console.log('\n1. The hosts authenticate each other and agree on keys in a Noise handshake.');
  host2.runner.connect([await resolveTarget(`${LOOPBACK}:${host1.port}`)], false);
  await showConnection(host2);
  await showConnection(host1);
  showMacTable(host2);

  console.log('\n2. A workload on host1 broadcasts a frame, and host2 learns its MAC address.');
  await showFrame(host1, host2, BROADCAST, 'Hello, is anyone there?');

  console.log('\n3. A workload on host2 replies to that address.');
  const datagram = await showFrame(
    host2,
    host1,
    host1.workloadMac,
    'Yes, and only you can read this.',
  );

  console.log('\n4. An eavesdropper sends that datagram again.');
  host2.overlay.socket.send(datagram, host1.port, LOOPBACK);
  const drops = await waitFor(
    'the replay to be dropped',
    () => dataPlaneStatus(host1).drops['replayed'] || undefined,
  );
  console.log(
    `   Replays dropped by host1: ${drops}. Frames delivered: ${host1.deliveries.length}.`,
  );
}

await demo().catch((error: unknown) => {
  console.error(`The demo failed: ${errorText(error)}`);
  process.exit(1);
});
process.exit(0);
