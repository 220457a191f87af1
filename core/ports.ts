/** Ports of the mesh. */

export const BASE_PORT = 6783;
/** UDP port of a lane, from 1 on, of a router with this port: 6804 to 6806. */
export const lanePort = (meshPort: number, lane: number): number => meshPort + 20 + lane;
