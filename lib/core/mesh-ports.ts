/** Default port numbers of the mesh. */
import { MAX_LANES } from './limits.ts';

export const DEFAULT_MESH_PORT = 6783;
/**
 * Returns the UDP port of an additional data-plane thread, which is called a lane. Lanes are
 * numbered from 1, so with the default port 6783 they use UDP ports 6804 to 6806.
 */
export const getLaneUdpPort = (meshPort: number, lane: number): number => meshPort + 20 + lane;

/**
 * Returns the number of lanes for which a UDP port is available. Their ports are consecutive, and
 * end before the DNS server's port or at the highest port number.
 */
export function countLanePorts(meshPort: number, dnsPort: number | null): number {
  for (let count = 0; count < MAX_LANES; count++) {
    const port = getLaneUdpPort(meshPort, count + 1);
    if (port > 65_535 || port === dnsPort) return count;
  }
  return MAX_LANES;
}
