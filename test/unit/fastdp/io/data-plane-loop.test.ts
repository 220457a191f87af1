/** Steps the data plane event loop manually, with a real TAP device and real sockets. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { type TestContext, test } from 'node:test';
import { DataPlaneLoop } from '../../../../fastdp/io/data-plane-loop.ts';
import { OffloadStateTracker } from '../../../../fastdp/io/offload-state-tracker.ts';
import type {
  DataPlaneCommand,
  DataPlaneThreadMessage,
  SleeveStatus,
} from '../../../../fastdp/io/thread-messages.ts';
import { makeVni, PUNT_HEADER_BYTES } from '../../../../fastdp/kernel/bpf-map-layout.ts';
import { MAC_ADDRESS_MAP_SPEC } from '../../../../fastdp/kernel/io/bpf-mac-address-map.ts';
import { concatBytes } from '../../../../lib/core/bytes.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { BpfMap } from '../../../../lib/sys/bpf/bpf.ts';
import { loadAesGcmBackend } from '../../../../lib/sys/crypto/load-aead.ts';
import { loadSecretbox } from '../../../../lib/sys/crypto/secretbox.ts';
import { sendFrame } from '../../../../lib/sys/ethernet/packet-socket.ts';
import { EventFd } from '../../../../lib/sys/eventfd.ts';
import { withNetns } from '../../../../lib/sys/netns.ts';
import { UdpSocketPair } from '../../../../lib/sys/udp/udp-socket-pair.ts';
import { ethernet } from '../../../sim/world/frames.ts';
import { AGENT } from '../../../support/lab/workload.ts';
import { requireBpf, requireNetns, requireTun } from '../../../support/requirements.ts';
import { addNetns, sysctl, type TestNetns } from '../../lib/sys/netns-lab.ts';

const localPeer = 1 as PeerName;
const NEIGHBOURS = 100;
/** Number of 60,000-byte GSO frames to send. */
const FRAMES = 4;
const SEGMENT_BYTES = 2000;

interface SteppedLoop {
  readonly netns: TestNetns;
  readonly step: (...given: DataPlaneCommand[]) => void;
  readonly status: () => SleeveStatus;
}

async function openLoop(t: TestContext): Promise<SteppedLoop> {
  const netns = addNetns(t, 'l');
  const commands: DataPlaneCommand[] = [];
  const reports: DataPlaneThreadMessage[] = [];
  const wake = EventFd.create();
  t.after(() => wake.close());
  const secretbox = await loadSecretbox();
  const loop = withNetns(netns.path, () => {
    const options = {
      localPeer,
      udpPort: 0,
      tapName: 'wtap',
      disabledFeatures: ['busy-poll'] as const,
    };
    return new DataPlaneLoop(options, {
      udpSockets: [UdpSocketPair.open({ port: 0 })],
      offloads: new OffloadStateTracker(),
      wakeEventFd: wake,
      secretbox,
      aesGcm: loadAesGcmBackend(),
      log: silentLogger,
      nextCommand: () => commands.shift(),
      report: (report) => reports.push(report),
      markAlive: () => {},
    });
  });
  t.after(() => loop.close());
  const step = (...given: DataPlaneCommand[]): void => {
    commands.push(...given);
    if (given.length > 0) wake.signal();
    loop.step(0);
  };
  const status = (): SleeveStatus => {
    const requestId = reports.length;
    // This iteration also reads frames, so those frames appear only in the next status report.
    step({ type: 'status', requestId });
    const report = reports.findLast(
      (message) => message.type === 'status' && message.requestId === requestId,
    );
    assert.ok(report?.type === 'status');
    return report.status;
  };
  return { netns, step, status };
}

test('after the kernel data path is disabled, a workload cannot inject frames by forging the eBPF metadata header', async (t) => {
  if (!requireTun(t) || !requireBpf(t)) return;
  const { netns, step, status } = await openLoop(t);
  const other = 2 as PeerName;
  const shortIds = new Map([
    [localPeer, 0x011],
    [other, 0x022],
  ]);
  const tables = { peers: new Set([localPeer, other]), unicast: new Map(), broadcast: new Map() };
  const addresses = BpfMap.create('addresses', MAC_ADDRESS_MAP_SPEC);
  t.after(() => addresses.close());
  step({ type: 'forwarding', tables: { ...tables, shortIds } });
  step({ type: 'use-kernel', addressesFd: addresses.fd });
  sysctl(netns.name, 'net.ipv6.conf.all.disable_ipv6', '1');
  netns.ip('link', 'set', 'wtap', 'up');
  const origin = new Uint8Array(PUNT_HEADER_BYTES);
  new DataView(origin.buffer).setUint32(10, makeVni(0x022, 0x011), true);
  const frame = concatBytes(origin, ethernet(0x0800, new Uint8Array(50)));
  const injected = (): number => {
    withNetns(netns.path, () => sendFrame('wtap', frame));
    step();
    return status().framesInjected;
  };
  assert.equal(injected(), 1, 'the metadata header attributes the frame to the peer');
  step({ type: 'leave-kernel' });
  assert.equal(injected(), 1);
});

test('the data plane loop yields early during a broadcast to many neighbours, without losing frames', async (t) => {
  if (!requireTun(t) || !requireNetns(t)) return;
  const { netns, step, status } = await openLoop(t);
  /** Returns the total number of frames sent to all neighbours so far. */
  const copies = (): number =>
    status().traffic.reduce((sum, { framesSent }) => sum + framesSent, 0);
  const neighbours = Array.from({ length: NEIGHBOURS }, (_, i) => (i + 2) as PeerName);
  for (const [connId, remotePeer] of neighbours.entries()) {
    const peering = {
      connId,
      localPeer,
      remotePeer,
      connectionUid: BigInt(connId),
      outbound: true,
      localIp: '127.0.0.1',
      remoteIp: '127.0.0.1',
      remotePort: 9,
      ...({ cipher: 'none', sessionKey: null } as const),
    };
    step({ type: 'prepare', peering }, { type: 'confirm', connId });
  }
  const tables = {
    peers: new Set([localPeer, ...neighbours]),
    unicast: new Map(neighbours.map((peer) => [peer, peer])),
    broadcast: new Map([[localPeer, neighbours]]),
  };
  step({ type: 'forwarding', tables });
  sysctl(netns.name, 'net.ipv6.conf.all.disable_ipv6', '1');
  netns.ip('link', 'set', 'wtap', 'up');
  const send = [AGENT, 'segments', 'wtap', 'ff:ff:ff:ff:ff:ff', `${SEGMENT_BYTES}`, `${FRAMES}`];
  execFileSync('ip', ['netns', 'exec', netns.name, process.execPath, ...send]);
  const perFrame = (60_000 / SEGMENT_BYTES) * NEIGHBOURS;
  const seen = Array.from({ length: FRAMES + 1 }, copies);
  assert.deepEqual(
    seen,
    Array.from({ length: FRAMES + 1 }, (_, i) => i * perFrame),
  );
});
