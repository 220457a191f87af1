/** The machine of a mesh, with the options and the overlay that a test does not care about. */
import { silentLogger } from '../../../core/log.js';
import type { PeerName } from '../../../core/peer-name.js';
import { Mesh } from '../../../mesh/mesh.js';
import type { MeshModules, MeshOptions } from '../../../mesh/mesh-types.js';
import type { Overlay } from '../../../mesh/overlay.js';
import { membersOf } from '../../support/members.js';
import { SeededRandom } from './seeded-random.js';

const nothing = (): void => {};

/** Never establishes anything. */
const quietOverlay = (): Overlay => ({
  name: 'sleeve',
  onEvent: nothing,
  prepare: nothing,
  confirm: nothing,
  stop: nothing,
  handleControl: nothing,
  setForwarding: nothing,
  forgetPeer: nothing,
});

export interface NewMeshOptions extends Partial<MeshOptions> {
  readonly name: PeerName;
  /** Instead of `members`; null or left out: none. */
  readonly password?: Uint8Array | null;
}

export function newMesh(
  { password = null, ...options }: NewMeshOptions,
  modules: Partial<MeshModules> = {},
): Mesh {
  return new Mesh(
    {
      nickname: `host${options.name}`,
      uid: BigInt(options.name),
      shortId: 1,
      port: 6783,
      minVersion: 1,
      maxVersion: 3,
      discovery: true,
      connLimit: 200,
      trustedSubnets: [],
      ciphers: ['aes-256-gcm', 'nacl'],
      extraFeatures: {},
      ...options,
      members: options.members ?? membersOf(options.name, password),
    },
    { random: new SeededRandom(1), overlays: [quietOverlay()], log: silentLogger, ...modules },
  );
}
