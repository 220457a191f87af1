#!/usr/bin/env node
/**
 * Runs many peers in one process and connects them all to one router. Each peer has a full control
 * plane and a data plane without a TAP device. The process runs until it is killed.
 *
 *   peers-child ROUTER_IP NETWORK COUNT    peers have the addresses NETWORK.1 to NETWORK.COUNT
 */
import { systemClock } from '../../core/clock.js';
import { HostKey } from '../../core/crypto/host-key.js';
import { parseNetworkPassword } from '../../core/crypto/network-password.js';
import { parseIp } from '../../core/ip.js';
import { silentLogger } from '../../core/log.js';
import type { PeerName } from '../../core/peer-name.js';
import { resolveTarget } from '../../mesh/io/resolve-target.js';
import { MeshRunner } from '../../mesh/io/runner.js';
import { TcpTransport } from '../../mesh/io/tcp.js';
import { NetworkMembership } from '../../mesh/members/members.js';
import { Mesh } from '../../mesh/mesh.js';
import { loadAesGcmBackend } from '../../sys/crypto/load-aead.js';
import { loadSecretbox } from '../../sys/crypto/secretbox.js';
import { systemRandom } from '../../sys/random.js';
import { DgramOverlay } from './dgram-overlay.js';

const PORT = 6783;
/**
 * The delay between starting one peer and the next. The delay keeps the peers within the router's
 * rate limit, which accepts one new connection per 50 ms after an initial burst.
 */
const START_INTERVAL_MS = 60;
const FIRST_NAME = 0x8200_0001_0000;

const [router = '', network = '', count = '0'] = process.argv.slice(2);
const password = parseNetworkPassword(Buffer.from(process.env['WEAVE_PASSWORD'] ?? ''));
const ciphers = { secretbox: await loadSecretbox(), aead: loadAesGcmBackend() };

async function startPeer(index: number): Promise<void> {
  const host = `${network}.${index}`;
  const name = (FIRST_NAME + index) as PeerName;
  const hostKey = new HostKey(systemRandom.bytes(32));
  const mesh = new Mesh(
    {
      name,
      nickname: `peer${index}`,
      uid: systemRandom.uint64() | 1n,
      shortId: index,
      port: PORT,
      members: new NetworkMembership(
        { name, hostKey, password },
        { random: systemRandom, wallMs: () => 0 },
      ),
      minVersion: 1,
      maxVersion: 3,
      // Disable discovery so that each peer connects only to the router.
      discovery: false,
      connLimit: 10,
      trustedSubnets: [],
      ciphers: ['aes-256-gcm', 'nacl'],
      extraFeatures: {},
    },
    {
      random: systemRandom,
      overlays: [new DgramOverlay({ localPeer: name, host, port: PORT }, ciphers)],
      log: silentLogger,
    },
  );
  const tcp = new TcpTransport({ addresses: [parseIp(host)], port: PORT }, { log: silentLogger });
  const runner = new MeshRunner({
    mesh,
    tcp,
    clock: systemClock,
    log: silentLogger,
    onNameLost: () => {},
    onKeyRevoked: () => {},
    onMembersChanged: () => {},
    onTargetsChanged: () => {},
  });
  await runner.start();
  runner.connect([await resolveTarget(router)], false);
}

for (let index = 1; index <= Number(count); index++) {
  await startPeer(index);
  await new Promise((resolve) => setTimeout(resolve, START_INTERVAL_MS));
}
