/** What the router gets from its process, and what the parts of one run share; see compose.ts. */
import type { Env } from '../core/env.js';
import type { Health } from '../core/health.js';
import type { Logger } from '../core/log.js';
import type { Random } from '../core/random.js';
import type { Shutdown } from '../core/shutdown.js';
import type { KubernetesNode } from '../kubernetes/index.js';
import type { NameHolder } from '../mesh/peer/duplicate-peer-name.js';
import type { RouterConfig } from './options/router-config.js';
import type { MembersStore } from './peers/members-store.js';
import type { StateStore } from './state/state-store.js';

/** What the process gives the router. */
export interface RouterDeps {
  readonly log: Logger;
  readonly random: Random;
  readonly version: string;
  readonly processEnv: Readonly<Record<string, string | undefined>>;
  /** What makes a node of a cluster out of this host; null: it is in none. */
  readonly kubernetes: KubernetesNode | null;
  /** The user asked for a stop (null), or a component that nothing works without has failed. */
  readonly onEnd: (fault: string | null) => void;
  /** Another router takes over this host. */
  readonly onHandOver: () => void;
  readonly health: Health;
}

/** What `Router` gives one run. */
export interface RunDeps extends RouterDeps {
  /** Another host keeps our peer name. The mesh has stopped. */
  readonly onNameLost: (holder: NameHolder) => void;
  /** @throws {WeaveError} `name-taken`, after `onNameLost` */
  readonly expectName: () => void;
}

export interface RunContext {
  readonly config: RouterConfig;
  /** See `LoadedConfig`. */
  readonly words: readonly string[];
  /** The configuration has one; the network may have a newer one. */
  readonly hasPassword: boolean;
  /** Of this program. */
  readonly version: string;
  readonly env: Env;
  readonly store: StateStore;
  readonly members: MembersStore;
  /** Each part says here how it is stopped. */
  readonly shutdown: Shutdown;
}
