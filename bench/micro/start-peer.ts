/**
 * Runs a peer with a full control plane, and a data plane without a TAP device. The demo of
 * `npm start` uses it too, so it must not import development dependencies.
 */
import { once } from 'node:events';
import type { TapPort } from '../../fastdp/datagram-and-tap-ports.ts';
import { systemClock } from '../../lib/core/clock.ts';
import { HostKey } from '../../lib/core/crypto/host-key.ts';
import type { NetworkPassword } from '../../lib/core/crypto/network-password.ts';
import { parseIp } from '../../lib/core/ip.ts';
import { silentLogger } from '../../lib/core/log.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { loadAesGcmBackend } from '../../lib/sys/crypto/load-aead.ts';
import { loadSecretbox } from '../../lib/sys/crypto/secretbox.ts';
import { systemRandom } from '../../lib/sys/random.ts';
import { MeshRunner } from '../../mesh/io/mesh-runner.ts';
import { TcpTransport } from '../../mesh/io/tcp-transport.ts';
import { NetworkMembership } from '../../mesh/members/network-membership.ts';
import { Mesh } from '../../mesh/mesh.ts';
import type { MeshDeps, MeshOptions } from '../../mesh/mesh-types.ts';
import { DgramOverlay } from './dgram-overlay.ts';

const PORT = 6783;
const FIRST_NAME = 0x8200_0001_0000;
const ciphers = { secretbox: await loadSecretbox(), aesGcm: loadAesGcmBackend() };

interface PeerOptions {
  /** The peer's short ID, which is also part of its name and nickname. */
  readonly index: number;
  /** The local IP address to listen on. */
  readonly host: string;
  /** The TCP and UDP port, or 0 for any free port. Defaults to 6783. */
  readonly port?: number;
  readonly password: NetworkPassword;
  /** The port that receives the frames for this peer. By default, they are discarded. */
  readonly tap?: TapPort;
}

type Identity = Pick<
  MeshOptions,
  'name' | 'nickname' | 'uid' | 'shortId' | 'members' | 'extraFeatures'
>;

/** Creates one mesh peer whose data plane listens on the IP address `host`. */
export function createBenchmarkMesh(
  host: string,
  options: Identity,
  createGossip?: MeshDeps['createGossip'],
): Mesh {
  const overlay = new DgramOverlay(options.name, ciphers);
  overlay.socket.bind(PORT, host);
  return createMesh(overlay, options, createGossip);
}

function createMesh(
  overlay: DgramOverlay,
  options: Identity,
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
      transports: [overlay],
      log: silentLogger,
      createGossip,
    },
  );
}

/** Starts a peer that runs until the process exits. */
export async function startPeer({ index, host, port = PORT, password, tap }: PeerOptions) {
  const name = (FIRST_NAME + index) as PeerName;
  const nickname = `host${index}`;
  const members = new NetworkMembership(
    { name, nickname, hostKey: new HostKey(systemRandom.bytes(32)), password },
    { random: systemRandom, wallMs: () => 0 },
  );
  const overlay = new DgramOverlay(name, ciphers, tap);
  const mesh = createMesh(overlay, {
    name,
    nickname,
    uid: systemRandom.uint64() | 1n,
    shortId: index,
    members,
    extraFeatures: {},
  });
  const tcp = new TcpTransport(
    { localAddresses: [parseIp(host)], listenPort: port },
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
  await once(overlay.socket.bind(tcp.port, host), 'listening');
  return { nickname, runner, overlay, port: tcp.port };
}
