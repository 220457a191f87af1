/**
 * Keeps a publication from taking the clients of the server's own programs. `weave publish` checks
 * that, but a replacement inherits its publications unasked, and SSH may be on one of their ports.
 *
 * Each port is decided once. A program that starts later cannot take a published port, and one that
 * restarts does not lose its own.
 */
import { type Fact, Memory } from '../../lib/core/facts.ts';
import { isLoopbackIp } from '../../lib/core/ip.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import { type MemberContext, nameOf } from './context.ts';
import { readListeners } from './listeners.ts';
import { PUBLICATION_FAILED } from './problems.ts';
import { formatPorts, type Ports, type Publication } from './publication.ts';
import type { PublicationsState } from './state.ts';

export class ServerPorts {
  readonly #context: MemberContext;
  readonly #published: Fact<readonly Publication[]>;
  readonly #holders: Memory<PublicationsState['serverPorts']>;

  /**
   * @param published The publications whose server is this host.
   * @param forwarded The ports that the kernel forwards already.
   */
  constructor(
    context: MemberContext,
    published: Fact<readonly Publication[]>,
    forwarded: readonly Ports[],
  ) {
    const { store, env, scope, hostDeps } = context;
    this.#context = context;
    this.#published = published;
    const isUsed = (ports: Ports): boolean =>
      !forwarded.map(formatPorts).includes(formatPorts(ports)) &&
      readListeners(hostDeps.netns.host, [ports]).some(({ address }) => !isLoopbackIp(address));
    this.#holders = new Memory(store.state.serverPorts, (before) =>
      Object.fromEntries(
        published.value.map(({ server: { ports } }) => {
          const key = formatPorts(ports);
          return [key, before[key] ?? (isUsed(ports) ? 'program' : 'publication')];
        }),
      ),
    );
    const follower = env.scheduler.follow("the server's ports", () => {
      const before = this.#holders.kept;
      if (this.#holders.keep() !== before) store.update({ serverPorts: this.#holders.kept });
    });
    scope.add('server ports', () => follower.stop());
    env.health.watch(() => this.#listProblems());
  }

  /** Lists the publications that this host may forward. */
  listUsable(): Publication[] {
    return this.#published.value.filter((each) => !this.#isUsedByProgram(each));
  }

  #isUsedByProgram({ server }: Publication): boolean {
    return this.#holders.value[formatPorts(server.ports)] === 'program';
  }

  #listProblems(): Problem[] {
    return this.#published.value
      .filter((each) => this.#isUsedByProgram(each))
      .map(({ server }) => {
        const from = `${nameOf(this.#context, server.host)}:${formatPorts(server.ports)}`;
        return PUBLICATION_FAILED.create(
          `publications/use of ${from}`,
          `${from} is not forwarded, because a program of this host had that port first`,
          sh`on an admin, run 'weave publish --remove ${from}'; to publish it again, move that program to another port`,
        );
      });
  }
}
