/**
 * Keeps a publication from taking the clients of the server's own programs. `weave publish` checks
 * that, but a replacement inherits its publications unasked, and SSH may be on one of their ports.
 *
 * Each port is decided once. A program that starts later cannot take a published port, and one that
 * restarts does not lose its own.
 */
import { isDeepStrictEqual } from 'node:util';
import { Memory } from '../../lib/core/facts.ts';
import { isLoopbackIp } from '../../lib/core/ip.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import { type MemberContext, nameOf } from './context.ts';
import { readListeners } from './listeners.ts';
import { PUBLICATION_FAILED } from './problems.ts';
import { formatPorts, type Ports } from './publication.ts';
import { listServerPorts, type PublicationList } from './publication-list.ts';
import type { PublicationsState } from './state.ts';

type Holders = NonNullable<PublicationsState['serverPorts']>;

const decideEach = (all: readonly Ports[], decide: (ports: Ports) => Holders[string]): Holders =>
  Object.fromEntries(all.map((ports) => [formatPorts(ports), decide(ports)]));

export class ServerPorts {
  readonly #holders: Memory<Holders>;

  /** Create this before the list is read, which saves the publications that are new. */
  constructor(context: MemberContext, publications: PublicationList) {
    const { store, env, scope, hostDeps, localPeer } = context;
    // A state without decisions has forwarded all of its publications.
    const saved =
      store.state.serverPorts ??
      decideEach(listServerPorts(store.state.publications.entries, localPeer), () => 'publication');
    if (store.state.serverPorts === null) store.update({ serverPorts: saved });
    const findHolder = (ports: Ports): Holders[string] =>
      readListeners(hostDeps.netns.host, [ports]).some(({ address }) => !isLoopbackIp(address))
        ? 'program'
        : 'publication';
    this.#holders = new Memory(saved, (before) =>
      decideEach(
        publications.listPortsOf(localPeer),
        (ports) => before[formatPorts(ports)] ?? findHolder(ports),
      ),
    );
    const follower = env.scheduler.follow("the server's ports", () => {
      const before = this.#holders.kept;
      if (!isDeepStrictEqual(this.#holders.keep(), before))
        store.update({ serverPorts: this.#holders.kept });
    });
    scope.add('server ports', () => follower.stop());
    env.health.watch(() =>
      Object.entries(this.#holders.value).flatMap(([ports, holder]) =>
        holder === 'program' ? describeUsedPort(`${nameOf(context, localPeer)}:${ports}`) : [],
      ),
    );
  }

  isUsedByProgram(ports: Ports): boolean {
    return this.#holders.value[formatPorts(ports)] === 'program';
  }
}

const describeUsedPort = (from: string): Problem =>
  PUBLICATION_FAILED.create(
    `publications/use of ${from}`,
    `${from} is not forwarded, because a program of this host had that port first`,
    sh`on an admin, run 'weave publish --remove ${from}'; to publish it again, move that program to another port`,
  );
