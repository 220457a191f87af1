/** Runs a peer with a full control plane, and a data plane without a TAP device. */
import { systemClock } from '../../lib/core/clock.js';
import { parseIp } from '../../lib/core/ip.js';
import { silentLogger } from '../../lib/core/log.js';
import { loadAesGcmBackend } from '../../lib/sys/crypto/load-aead.js';
import { loadSecretbox } from '../../lib/sys/crypto/secretbox.js';
import { systemRandom } from '../../lib/sys/random.js';
import { MeshRunner } from '../../mesh/io/mesh-runner.js';
import { resolveTarget } from '../../mesh/io/resolve-target.js';
import { TcpTransport } from '../../mesh/io/tcp-transport.js';
import type { NetworkMembership } from '../../mesh/members/network-membership.js';
import { Mesh } from '../../mesh/mesh.js';
import type { MeshDeps, MeshOptions } from '../../mesh/mesh-types.js';
import { DgramOverlay } from './dgram-overlay.js';

const PORT = 6783;
const ciphers = { secretbox: await loadSecretbox(), aesGcm: loadAesGcmBackend() };

export interface BenchmarkPeerOptions {
  /** The peer's short ID, which is also part of its nickname. */
  readonly index: number;
  /** The local IP address to listen on. */
  readonly host: string;
  /** The address of the router to connect to. */
  readonly router: string;
  readonly members: NetworkMembership;
}

/** Creates one mesh peer whose data plane listens on the IP address `host`. */
export function createBenchmarkMesh(
  host: string,
  options: Pick<MeshOptions, 'name' | 'nickname' | 'uid' | 'shortId' | 'members' | 'extraFeatures'>,
  createGossip?: MeshDeps['createGossip'],
): Mesh {
  return new Mesh(
    {
      ...options,
      port: PORT,
      minVersion: 2,
      maxVersion: 3,
      // Disable discovery so that each peer connects only to the router.
      discovery: false,
      connLimit: 10,
      trustedSubnets: [],
      ciphers: ['aes-256-gcm', 'nacl'],
    },
    {
      random: systemRandom,
      transports: [new DgramOverlay({ localPeer: options.name, host, port: PORT }, ciphers)],
      log: silentLogger,
      createGossip,
    },
  );
}

/** Starts a peer that connects to one router and runs until the process exits. */
export async function startBenchmarkPeer(options: BenchmarkPeerOptions): Promise<void> {
  const { index, host, router, members } = options;
  const { name } = members;
  const mesh = createBenchmarkMesh(host, {
    name,
    nickname: `peer${index}`,
    uid: systemRandom.uint64() | 1n,
    shortId: index,
    members,
    extraFeatures: {},
  });
  const tcp = new TcpTransport(
    { localAddresses: [parseIp(host)], listenPort: PORT },
    { log: silentLogger },
  );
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
