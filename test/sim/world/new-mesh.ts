/** Creates a `Mesh` state machine with default options and a stub overlay for tests. */
import { silentLogger } from '../../../lib/core/log.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { Mesh } from '../../../mesh/mesh.ts';
import type { MeshDeps, MeshOptions } from '../../../mesh/mesh-types.ts';
import type { OverlayTransport } from '../../../mesh/transport/overlay-transport.ts';
import { membersOf } from '../../support/members.ts';
import { SeededRandom } from './seeded-random.ts';

const noop = (): void => {};

/** Returns a stub overlay that never establishes a connection. */
const quietOverlay = (): OverlayTransport => ({
  name: 'sleeve',
  onEvent: noop,
  prepare: noop,
  confirm: noop,
  stop: noop,
  handleControl: noop,
  setForwarding: noop,
  forgetPeer: noop,
});

export interface NewMeshOptions extends Partial<MeshOptions> {
  readonly name: PeerName;
  /** Network password, used if `members` is not given. Defaults to no password. */
  readonly password?: Uint8Array | null;
}

export function newMesh(
  { password = null, ...options }: NewMeshOptions,
  deps: Partial<MeshDeps> = {},
): Mesh {
  return new Mesh(
    {
      nickname: `host${options.name}`,
      uid: BigInt(options.name),
      shortId: 1,
      port: 6783,
      minVersion: 2,
      maxVersion: 3,
      discovery: true,
      connLimit: 200,
      trustedSubnets: [],
      ciphers: ['aes-256-gcm', 'nacl'],
      extraFeatures: {},
      ...options,
      members: options.members ?? membersOf(options.name, password),
    },
    { random: new SeededRandom(1), transports: [quietOverlay()], log: silentLogger, ...deps },
  );
}
