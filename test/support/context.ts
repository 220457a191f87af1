/** Builds the router's context, and other partial fakes, so that the compiler checks them. */

import { type FactsContext, FeatureFacts } from '../../features/facts.ts';
import { EventQueue } from '../../lib/api/event-queue.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { Scope } from '../../lib/core/scope.ts';
import type { RouterContext } from '../../router/context.ts';
import { EMPTY_STATE } from '../../router/state/state-store.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import { testEnv } from './env.ts';
import { loadRouterConfig } from './load-router-config.ts';
import { MemoryState } from './policy-authority.ts';

/** A `T` from which any member, at any depth, may be omitted. */
export type Fake<T> = T | PartialFake<T>;

type PartialFake<T> = T extends string | number | bigint | boolean | Uint8Array
  ? T
  : T extends (...args: infer Args) => infer Result
    ? (...args: Args) => Fake<Result>
    : T extends Promise<infer Value>
      ? Promise<Fake<Value>>
      : T extends ReadonlyMap<infer Key, infer Value>
        ? Partial<ReadonlyMap<Key, Fake<Value>>>
        : T extends readonly (infer Item)[]
          ? readonly Fake<Item>[]
          : T extends object
            ? { readonly [Key in keyof T]?: Fake<T[Key]> }
            : T;

/** Lets the members that a test needs stand for a whole `T`. Unlike a cast, it notices renames. */
export const fake = <T>(members: Fake<NoInfer<T>>): T => members as T;

export type FullContext = RouterContext & Omit<FeatureContext, keyof RouterContext> & FactsContext;

/**
 * Returns a context with the default options, empty state in memory and the given services.
 * `config` and `env` are merged with their defaults.
 */
export function testContext(given: Fake<FullContext> = {}): FullContext {
  const overrides = fake<FullContext>(given);
  const env = testEnv(overrides.env);
  const features: FullContext['features'][number][] = [];
  const defaults = fake<FullContext>({
    version: '3',
    processEnv: {},
    localPeer: 1 as PeerName,
    store: new MemoryState(EMPTY_STATE),
    scope: new Scope(env.log),
    features,
    facts: new FeatureFacts(),
    register: (feature) => void features.push(feature),
    events: new EventQueue(),
    isReady: () => true,
    isSynced: () => true,
    hasWaitedForPeers: () => true,
    kubernetes: null,
    members: null,
    authority: null,
    ipam: null,
    names: null,
    vms: null,
  });
  return { ...defaults, ...overrides, env, config: { ...DEFAULT_CONFIG, ...overrides.config } };
}

const DEFAULT_CONFIG = loadRouterConfig([]).config;
