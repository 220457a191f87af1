/** Default port numbers of the mesh. */

export const BASE_PORT = 6783;
/**
 * Returns the UDP port of an additional lane, numbered from 1. With the default mesh port, lanes
 * use 6804 to 6806.
 */
export const lanePort = (meshPort: number, lane: number): number => meshPort + 20 + lane;
