/** Default port numbers of the mesh. */

export const DEFAULT_MESH_PORT = 6783;
/**
 * Returns the UDP port of a lane (an additional data-plane thread). Lanes are numbered from 1. With
 * the default mesh port, they use ports 6804 to 6806.
 */
export const getLaneUdpPort = (meshPort: number, lane: number): number => meshPort + 20 + lane;
