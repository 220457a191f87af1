/**
 * Facts are values that remember who has read them. A function that reads facts runs again when one
 * of them changes (io/follower.ts), so nothing lists its inputs, and nothing polls.
 *
 * A change only marks its readers, and runs none of them. So a state machine may announce a change
 * at any point of a step. Only the reads before a function's first `await` are tracked.
 */
import { isDeepStrictEqual } from 'node:util';
import {
  computed,
  pauseTracking,
  ReactiveEffect,
  resetTracking,
  shallowReactive,
  TrackOpTypes,
  TriggerOpTypes,
  track,
  trigger,
} from '@vue/reactivity';

/** Treat the value as immutable. */
export interface Fact<T> {
  readonly value: T;
}

type Comparison<T> = (a: T, b: T) => boolean;

/** Every derived fact and every tracked function depends on this. */
const EVERYTHING = {};
/** The derived facts whose function has thrown. The cause, such as a lack of memory, may pass. */
const FAILURES = {};

/**
 * Makes the running function depend on an object's own state, or on the part of it that `key`
 * names. An object calls this in each method that reads the state, and `announce` on each change.
 */
export function dependOn(source: object, key: unknown = source): void {
  track(source, TrackOpTypes.GET, key);
}

export function announce(source: object, key: unknown = source): void {
  trigger(source, TriggerOpTypes.SET, key);
}

/** Announces a change to every key of an object. */
export function announceAll(source: object): void {
  trigger(source, TriggerOpTypes.CLEAR);
}

/** Makes every function run again, in case one has read something that is not a fact. */
export function doubtAllFacts(): void {
  announce(EVERYTHING);
}

/** Lets the derived facts whose function has thrown try again. */
export function forgetFailures(): void {
  announce(FAILURES);
}

/** Reads facts without depending on them. */
export function untracked<T>(read: () => T): T {
  pauseTracking();
  try {
    return read();
  } finally {
    resetTracking();
  }
}

/** A fact that its one owner sets. Setting an equal value changes nothing. */
export class OwnedFact<T> implements Fact<T> {
  readonly #isSame: Comparison<T>;
  #value: T;

  constructor(value: T, isSame: Comparison<T> = isDeepStrictEqual) {
    this.#value = value;
    this.#isSame = isSame;
  }

  get value(): T {
    dependOn(this);
    return this.#value;
  }

  set value(value: T) {
    if (this.#isSame(value, this.#value)) return;
    this.#value = value;
    announce(this);
  }
}

/**
 * Returns a pure function's result as a fact. It is computed when it is read, and only if a fact
 * that it has read has changed. An equal result keeps its identity, and disturbs no reader.
 */
export function derive<T>(compute: () => T, isSame: Comparison<T> = isDeepStrictEqual): Fact<T> {
  type Outcome = { readonly value: T } | { readonly error: unknown };
  const outcome = computed<Outcome>((before) => {
    dependOn(EVERYTHING);
    try {
      const value = compute();
      return before && 'value' in before && isSame(before.value, value) ? before : { value };
    } catch (error) {
      dependOn(FAILURES);
      return { error };
    }
  });
  return {
    get value(): T {
      const result = outcome.value;
      if ('error' in result) throw result.error;
      return result.value;
    },
  };
}

/**
 * Derives one fact for each of the keys, so that a change costs only the keys that it concerns. The
 * value for any other key is computed on each call.
 */
export function deriveEach<Key, Value>(
  keys: Fact<Iterable<Key>>,
  compute: (key: Key) => Value,
): (key: Key) => Value {
  let before = new Map<Key, Fact<Value>>();
  const facts = derive(() => {
    const now = new Map<Key, Fact<Value>>();
    for (const key of keys.value) now.set(key, before.get(key) ?? derive(() => compute(key)));
    before = now;
    return now;
  }, Object.is);
  return (key) => {
    const fact = facts.value.get(key);
    return fact === undefined ? compute(key) : fact.value;
  };
}

/**
 * A fact that follows from other facts and from its own past. Reading it remembers nothing, because
 * a reader may run in the middle of a change. One follower calls `keep`.
 */
export class Memory<T> implements Fact<T> {
  readonly #next: Fact<T>;
  #kept: T;

  /** @param next A pure function of facts. While they stay, it must return its own result again. */
  constructor(first: T, next: (previous: T) => T) {
    this.#kept = first;
    this.#next = derive(() => {
      dependOn(this);
      return next(this.#kept);
    });
  }

  get value(): T {
    return this.#next.value;
  }

  /** The past from which `value` follows. It is no fact, but setting it changes `value`. */
  get kept(): T {
    return this.#kept;
  }

  set kept(value: T) {
    this.#kept = value;
    announce(this);
  }

  keep(): T {
    this.#kept = this.value;
    return this.#kept;
  }
}

/** A fact that is declared where its readers find it, and that one writer derives. */
export class ProvidedFact<T> implements Fact<T> {
  readonly #fallback: T;
  readonly #source = new OwnedFact<Fact<T> | null>(null, Object.is);

  /** @param fallback The value until `provide` is called, if it ever is. */
  constructor(fallback: T) {
    this.#fallback = fallback;
  }

  get value(): T {
    const source = this.#source.value;
    return source === null ? this.#fallback : source.value;
  }

  provide(compute: () => T): void {
    if (this.#source.value !== null) throw new Error('internal error: a fact has two writers');
    this.#source.value = derive(compute);
  }
}

/**
 * Returns a map in which each entry is a fact, and so is the whole. Replace values to change them.
 */
export const createFactMap = <Key, Value>(): FactMap<Key, Value> => shallowReactive(new Map());
export type FactMap<Key, Value> = Omit<Map<Key, Value>, `getOrInsert${string}`>;

/** Tracks the facts that a function reads. Use it through io/follower.ts. */
export class TrackedFunction<T> {
  readonly #effect: ReactiveEffect<T>;

  /** @param onChange Called from within every change that may affect the function. */
  constructor(run: () => T, onChange: () => void) {
    this.#effect = new ReactiveEffect(() => {
      dependOn(EVERYTHING);
      return run();
    });
    this.#effect.scheduler = onChange;
  }

  /** Whether a fact differs from the last run's. To find out, it computes the derived ones. */
  get isOutdated(): boolean {
    return this.#effect.dirty;
  }

  run(): T {
    return this.#effect.run();
  }

  stop(): void {
    this.#effect.stop();
  }
}
