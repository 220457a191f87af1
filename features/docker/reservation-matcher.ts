/**
 * Decides which reserved addresses an address request may receive. It never gives the address of
 * one service to another. See "Containers keep their addresses" in README.md.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { waitAtMost } from '../../lib/core/io/wait-at-most.js';
import { type DeferredStarts, deferStart } from './deferred-starts.js';
import type { DockerEngineClient, ListedContainer } from './engine-client.js';
import { type DockerLease, getOwnerKey, type LeaseOwnerContainer } from './leases.js';

/** How long to wait for the other containers that are starting to leave a single candidate. */
const NARROWING_TIMEOUT_MS = 1000;
/**
 * How much longer to wait for a running container. It is rarely the requester, but the engine locks
 * it while writing the result of a health check, which can take seconds on a busy host.
 */
const RUNNING_TIMEOUT_MS = 10_000;
/** How long the last candidate must stay locked, in case the request came from another engine. */
const CONFIRMATION_MS = 50;
/** Maximum number of containers to inspect for one request. */
const MAX_INSPECTED = 1024;

export interface ReservationMatcherDeps {
  readonly engines: Pick<DockerEngineClient, 'isSilent' | 'listContainers' | 'waitUntilUnlocked'>;
  /** Reports whether the router receives an engine's events, which a starting engine can't send. */
  readonly isWatched: (engine: string) => boolean;
  readonly deferredStarts: Pick<DeferredStarts, 'startingId'>;
}

export class ReservationMatcher {
  readonly #deps: ReservationMatcherDeps;

  constructor(deps: ReservationMatcherDeps) {
    this.#deps = deps;
  }

  /**
   * Returns the reservations that belong to the requesting container, best first.
   * @param leases The leases in the requested range.
   * @param name The container's name, which Docker 29 and later send.
   * @throws {RequestError} `start-deferred` if the router will start the container itself.
   */
  async match(leases: readonly DockerLease[], name: string | null): Promise<DockerLease[]> {
    const { engines, isWatched, deferredStarts } = this.#deps;
    const sockets = [...new Set(leases.flatMap(({ container }) => container?.engine ?? []))];
    const reserved = leases
      .filter(({ isReleased }) => isReleased)
      .reverse()
      .sort(byPreference);
    for (const socket of sockets) {
      if (isWatched(socket) || !(await engines.isSilent(socket))) continue;
      // The engine is restoring its containers, and answers no request until they have started.
      const own = reserved.filter(
        ({ container, expiresAtMs }) => container?.name === name && expiresAtMs === undefined,
      );
      if (own.length > 0) return own;
      throw deferStart();
    }
    if (reserved.length === 0) return [];
    const lists = sockets.map((socket) => engines.listContainers(socket).catch(() => []));
    const all = (await Promise.all(lists)).flat();
    const findUsable = createLookup(reserved, all);
    const candidates =
      name === null
        ? await this.#findLocked(all, (container) => findUsable([container]).length > 0)
        : all.filter((container) => container.name === name);
    if (candidates.length > 1) {
      // No user is waiting for these starts, so they can be repeated one at a time.
      const others = candidates.filter(({ id }) => id !== deferredStarts.startingId);
      if (others.length < candidates.length && others.every(({ state }) => state === 'restarting'))
        throw deferStart();
    }
    return new Set(candidates.map(getServiceKey)).size === 1 ? findUsable(candidates) : [];
  }

  /**
   * Returns the containers that may be the requester, or none if it has no reservation. The engine
   * locks the requester until the plugin replies, so each container that answers is ruled out.
   */
  async #findLocked(
    all: readonly ListedContainer[],
    hasReservation: (container: ListedContainer) => boolean,
  ): Promise<ListedContainer[]> {
    const owners = new Set(all.filter(hasReservation));
    if (owners.size === 0 || all.length > MAX_INSPECTED) return [];
    const locked = new Set(all);
    const isDecided = new Promise<void>((resolve) => {
      const check = (): void => {
        if (locked.size === 1 || owners.size === 0) resolve();
      };
      check();
      for (const container of all) {
        this.#deps.engines.waitUntilUnlocked(container).then(
          () => {
            locked.delete(container);
            owners.delete(container);
            check();
          },
          // A container whose request failed remains a candidate.
          () => {},
        );
      }
    });
    await waitAtMost(isDecided, NARROWING_TIMEOUT_MS + 10 * all.length);
    if ([...locked].some(({ state }) => state === 'running'))
      await waitAtMost(isDecided, RUNNING_TIMEOUT_MS);
    if (owners.size > 0) await delay(CONFIRMATION_MS);
    return owners.size === 0 ? [] : [...locked];
  }
}

/**
 * Creates a function that returns the reservations of some containers of one service: first their
 * own, and then those of the service that no stopped container is waiting for.
 */
function createLookup(reserved: readonly DockerLease[], all: readonly ListedContainer[]) {
  const stopped = new Set(all.filter(({ state }) => state !== 'running').map(getOwnerKey));
  const entries = reserved.flatMap((lease) =>
    lease.container === null
      ? []
      : { lease, owner: getOwnerKey(lease.container), service: getServiceKey(lease.container) },
  );
  return (containers: readonly ListedContainer[]): DockerLease[] => {
    const owners = new Set(containers.map(getOwnerKey));
    const services = new Set(containers.map(getServiceKey));
    return [
      ...entries.filter(({ owner }) => owners.has(owner)),
      ...entries.filter(({ owner, service }) => services.has(service) && !stopped.has(owner)),
    ].map(({ lease }) => lease);
  };
}

/** Returns a key that is equal for containers that can stand in for each other. */
const getServiceKey = ({ id, replica }: Pick<LeaseOwnerContainer, 'id' | 'replica'>): string =>
  replica?.number == null ? id : `${replica.project}/${replica.service}`;

/** Sorts a container's current reservation before the ones that it had earlier. */
const byPreference = (a: DockerLease, b: DockerLease): number =>
  (b.expiresAtMs ?? Number.MAX_SAFE_INTEGER) - (a.expiresAtMs ?? Number.MAX_SAFE_INTEGER);
