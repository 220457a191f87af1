/** Starts and stops the other programs on a host (neighbours.sh). */
import type { Neighbour } from '../support/lab/neighbours.ts';
import { listPossibleNeighbours } from './environment.ts';
import { type Host, isRunning, type Model } from './model.ts';
import type { Operation } from './step.ts';

/** Returns whether wg-quick's default route would contradict what the operator has set up. */
const conflictsWithVpn = (model: Model, host: Host): boolean =>
  // Only a running router can make room for it (spec/behaviour/routes.md#other-vpns).
  (host.role !== null && !isRunning(host)) ||
  // An exit node is another default route.
  host.exit !== null ||
  // A server's replies to its clients must not enter a VPN.
  model.hosts.some(({ ruleSet }) => ruleSet.publications.some(({ server }) => server === host.id));

const canStart = (model: Model, host: Host, name: Neighbour): boolean =>
  !host.neighbours.includes(name) &&
  (name !== 'wg_quick' || !conflictsWithVpn(model, host)) &&
  // The first login needs the Internet, which an exit node may block.
  (name !== 'tailscale' || host.exit === null);

/** Restarts a running Tailscale around the start of wg-quick, which would take its traffic. */
function listStartCommands({ id, neighbours }: Host, name: Neighbour): string[] {
  const start = `start_neighbour ${id} ${name}`;
  return name === 'wg_quick' && neighbours.includes('tailscale')
    ? [`stop_neighbour ${id} tailscale`, start, `start_neighbour ${id} tailscale`]
    : [start];
}

/** Returns the powered hosts that can have neighbours, whether or not they run a router. */
const listCrowdedHosts = (model: Model): Host[] =>
  model.hosts.filter((host) => host.isPowered && host.firstNeighbours !== undefined);

export const NEIGHBOUR_OPERATIONS: Record<string, Operation> = {
  'start-neighbour': (model) =>
    listCrowdedHosts(model).flatMap((host) =>
      listPossibleNeighbours(host)
        .filter((name) => canStart(model, host, name))
        .map((name) => ({
          title: `${name} on ${host.id}`,
          commands: listStartCommands(host, name),
          apply: () => host.neighbours.push(name),
        })),
    ),
  'stop-neighbour': (model) =>
    listCrowdedHosts(model).flatMap((host) =>
      host.neighbours.map((name) => ({
        title: `${name} on ${host.id}`,
        commands: [`stop_neighbour ${host.id} ${name}`],
        apply() {
          host.neighbours = host.neighbours.filter((other) => other !== name);
        },
      })),
    ),
};

/** Returns the commands with which the operator restores the neighbours' rules after a flush. */
export const repairNeighbours = ({ id, neighbours }: Host): string[] =>
  neighbours.length === 0 ? [] : [`restart_neighbours ${id}`];
