/**
 * Warms up the mesh code by connecting two temporary `Mesh` instances in memory. V8 compiles each
 * function on its first call, so the first handshake and gossip exchange in a process are several
 * times slower than later ones. A router that is about to replace a running router does this
 * warm-up while the old router is still forwarding, which shortens the pause in traffic.
 */
import type { Clock } from '../lib/core/clock.js';
import { HOST_KEY_SEED_BYTES, HostKey } from '../lib/core/crypto/host-key.js';
import {
  generateNetworkPassword,
  parseNetworkPassword,
} from '../lib/core/crypto/network-password.js';
import { silentLogger } from '../lib/core/log.js';
import { peerNameFromNumber } from '../lib/core/peer-name.js';
import type { Random } from '../lib/core/random.js';
import { NetworkMembership } from './members/network-membership.js';
import { Mesh } from './mesh.js';
import type { MeshOptions } from './mesh-types.js';
import type { OverlayTransport } from './overlay-transport.js';

const CONN_ID = 1;
/** Number of message round trips to simulate: enough for a handshake and the initial gossip. */
const ROUNDS = 12;
/** The simulated time between rounds, which lets delayed work such as route calculation run. */
const ROUND_MS = 20;

interface WarmUpDeps {
  readonly random: Random;
  readonly clock: Clock;
}

/** Runs the warm-up, which performs no I/O, and returns the two connected meshes. */
export function warmUpMesh({ ciphers }: Pick<MeshOptions, 'ciphers'>, deps: WarmUpDeps): Mesh[] {
  const { random, clock } = deps;
  const password = parseNetworkPassword(new TextEncoder().encode(generateNetworkPassword(random)));
  const createMesh = (id: number): Mesh => {
    const name = peerNameFromNumber(id);
    const hostKey = new HostKey(random.bytes(HOST_KEY_SEED_BYTES));
    const members = new NetworkMembership(
      { name, hostKey, password },
      { random, wallMs: () => clock.wallMs() },
    );
    const options: MeshOptions = {
      name,
      nickname: `warm-up-${id}`,
      uid: BigInt(id),
      shortId: id,
      port: 1,
      members,
      minVersion: 3,
      maxVersion: 3,
      discovery: true,
      connLimit: 0,
      trustedSubnets: [],
      ciphers,
      extraFeatures: {},
    };
    return new Mesh(options, {
      random,
      clock,
      log: silentLogger,
      transports: [createIdleOverlay()],
    });
  };
  const initiator = createMesh(1);
  const responder = createMesh(2);
  const first = '192.0.2.1:1';
  const second = '192.0.2.2:1';
  let nowMs = clock.nowMs();
  initiator.start(nowMs);
  responder.start(nowMs);
  responder.handleAccepted({ connId: CONN_ID, localAddr: second, remoteAddr: first }, nowMs);
  initiator.handleDialed({ connId: CONN_ID, localAddr: first, remoteAddr: second }, true, nowMs);
  const deliver = (from: Mesh, to: Mesh): void => {
    from.handleTimeout(nowMs);
    for (let action = from.pollAction(); action !== null; action = from.pollAction()) {
      if (action.type === 'write') to.handleBytes(CONN_ID, action.bytes, nowMs);
    }
  };
  for (let round = 0; round < ROUNDS; round++, nowMs += ROUND_MS) {
    deliver(initiator, responder);
    deliver(responder, initiator);
  }
  return [initiator, responder];
}

/** Creates a transport that carries no frames and reports every link as established. */
function createIdleOverlay(): OverlayTransport {
  const ignore = (): void => {};
  return {
    name: 'sleeve',
    prepare: ignore,
    confirm(connId) {
      this.onEvent({ type: 'established', connId });
    },
    handleControl: ignore,
    stop: ignore,
    setForwarding: ignore,
    forgetPeer: ignore,
    onEvent: ignore,
  };
}
