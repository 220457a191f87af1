/** Measures the CPU time to recompute routes after one link changes in a large mesh. */
import type { PeerName } from '../../lib/core/peer-name.ts';
import { LinkGraphBuilder, type PeerRoutingInput } from '../../mesh/topology/link-graph.ts';
import { Routes } from '../../mesh/topology/routes.ts';
import { SeededRandom } from '../../test/sim/world/seeded-random.ts';

/**
 * The number of outbound links per host. On average, each host has the same number of inbound
 * links.
 */
const OPENED_LINKS = 4;
const CHANGES = 100;
/** The number of untimed iterations that warm up the JIT compiler. */
const WARM_UP = 50;

/** Returns the median CPU time of a route recomputation, in milliseconds. */
export function measureRouteRecomputationMs(hosts: number): number {
  const random = new SeededRandom(1);
  const links = new Map<PeerName, Map<PeerName, { remotePeer: PeerName; established: boolean }>>();
  const names = Array.from({ length: hosts }, () => random.below(2 ** 32) as PeerName);
  for (const name of names) links.set(name, new Map());
  const join = (a: PeerName, b: PeerName, established: boolean): void => {
    links.get(a)?.set(b, { remotePeer: b, established });
    links.get(b)?.set(a, { remotePeer: a, established });
  };
  for (const name of names) {
    for (let i = 0; i < OPENED_LINKS; i++) join(name, random.pick(names), true);
  }
  const peers = new Map<PeerName, PeerRoutingInput>();
  const publish = (name: PeerName): void => {
    peers.set(name, { connections: new Map(links.get(name)) });
  };
  for (const name of names) publish(name);
  const reader = new LinkGraphBuilder();
  const self = names[0] as PeerName;
  const times: number[] = [];
  let routes: Routes | null = null;
  for (let i = 0; i < WARM_UP + CHANGES; i++) {
    const start = process.cpuUsage();
    routes = new Routes(reader.read({ peers }, self), self, routes);
    const { user, system } = process.cpuUsage(start);
    if (i >= WARM_UP) times.push((user + system) / 1000);
    const ends = [random.pick(names), random.pick(names)] as const;
    join(...ends, i % 2 === 0);
    for (const end of ends) publish(end);
  }
  return times.sort((a, b) => a - b)[CHANGES >> 1] as number;
}
