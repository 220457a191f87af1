/**
 * Decides what a placement means for each local container. A project's name proves nothing, because
 * Compose takes it from the directory, and many directories are called `docker`.
 */
import type { ComposeReplica } from '../../../lib/core/compose-labels.ts';
import type { ListedContainer } from '../engine-client.ts';
import type { PlacementBook } from './placement-book.ts';

/** A network with a Compose project's label, which is either the plugin's or a bridge. */
export interface ComposeNetwork {
  readonly name: string;
  readonly project: string;
  readonly isWeave: boolean;
}

/**
 * - `allowed`: the service is placed here, or the project is not placed.
 * - `misplaced`: it is the placed project's, and its service is placed on other hosts only. This is
 *   the only verdict on which the router acts.
 * - `unplaced`: its service is placed nowhere.
 * - `doubtful`: its service is placed on other hosts, but this host doesn't know the project's file.
 * - `foreign`: it comes from other files than the placed project, and is on none of its networks.
 */
type Verdict = 'allowed' | 'misplaced' | 'unplaced' | 'doubtful' | 'foreign';

export type JudgedContainer = ListedContainer & {
  readonly replica: ComposeReplica;
  readonly verdict: Verdict;
};

type Book = Pick<PlacementBook, 'allows' | 'isPlacedElsewhere' | 'applied'>;

export const isAlive = (state: string): boolean =>
  ['running', 'paused', 'restarting'].includes(state);

/** Returns the containers that Compose created, each with its verdict. */
export function judgeContainers(
  book: Book,
  containers: readonly ListedContainer[],
  networks: readonly ComposeNetwork[],
): JudgedContainer[] {
  const judge = (container: ListedContainer, replica: ComposeReplica): Verdict => {
    if (book.allows(replica)) return 'allowed';
    const paths = book.applied.get(replica.project)?.paths;
    // On the project's own network, it would answer for the service wherever it came from.
    const isOwn =
      container.composeFiles.some((file) => paths?.includes(file)) ||
      networks.some(
        ({ name, project, isWeave }) =>
          isWeave && project === replica.project && container.networks.includes(name),
      );
    if (!isOwn && paths !== undefined) return 'foreign';
    if (!book.isPlacedElsewhere(replica)) return 'unplaced';
    return isOwn ? 'misplaced' : 'doubtful';
  };
  return containers.flatMap(({ replica, ...container }) =>
    replica === undefined ? [] : { ...container, replica, verdict: judge(container, replica) },
  );
}
