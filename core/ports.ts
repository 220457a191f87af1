/** Default port numbers of the mesh. */

export const DEFAULT_MESH_PORT = 6783;
/**
 * Returns the UDP port of an additional data-plane thread, which is called a lane. Lanes are
 * numbered from 1, so with the default port 6783 they use UDP ports 6804 to 6806.
 */
export const getExtraThreadUdpPort = (meshPort: number, lane: number): number =>
  meshPort + 20 + lane;
