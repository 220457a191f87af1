/**
 * Objects of the API on their way into the cluster: each is checked, one that can't be used is left
 * out (and its earlier form with it) and named once in the log, and the rest is enforced.
 */
import type { Env } from '../../core/env.js';
import type { Ipv6Twins } from '../../core/ipv6-twins.js';
import { clip } from '../../core/text.js';
import type { ReflectorSink } from '../../kubernetes/client/reflector.js';
import type { Cluster, Kind, Objects } from '../compiler/cluster.js';
import { versionOf } from '../compiler/parse.js';
import type { Parsed } from '../compiler/parse-parts.js';
import type { ClusterSources } from './cluster-sources.js';
import type { NpcCounters } from './counters.js';
import type { ObjectProblem } from './report.js';

export interface IntakeDeps {
  readonly sources: ClusterSources;
  readonly cluster: Cluster;
  readonly twins: Ipv6Twins;
  readonly counters: NpcCounters;
  readonly env: Env;
  /** Something changed, or may have. */
  readonly onChange: () => void;
}

const NAMESPACED: ReadonlySet<Kind> = new Set(['pods', 'policies']);

/** Problems beyond it are counted and logged, but not listed. */
const MAX_PROBLEMS = 1000;
/** Log lines about problems after a list; the rest is only counted and shown by the status. */
const MAX_LINES = 50;

export class Intake {
  readonly #deps: IntakeDeps;
  /** By kind and name. BOUNDED by MAX_PROBLEMS. */
  readonly #problems = new Map<string, ObjectProblem>();
  readonly #failing = new Map<Kind, string>();

  constructor(deps: IntakeDeps) {
    this.#deps = deps;
  }

  problems(): readonly ObjectProblem[] {
    return [...this.#problems.values()];
  }

  failing(): readonly { readonly kind: string; readonly reason: string }[] {
    return [...this.#failing].map(([kind, reason]) => ({ kind, reason }));
  }

  sink<K extends Kind>(kind: K): ReflectorSink {
    const { trim } = this.#deps.sources[kind];
    return {
      ...(trim === undefined ? {} : { trim }),
      replaceAll: (objects) => this.#replaceAll(kind, objects),
      set: (object) => this.#set(kind, object),
      remove: (object) => this.#remove(kind, object),
      failing: (reason) => this.#tellFailing(kind, reason),
    };
  }

  #replaceAll<K extends Kind>(kind: K, raws: readonly unknown[]): void {
    const { cluster, twins, onChange, sources } = this.#deps;
    const { parse, concerns = () => true } = sources[kind];
    for (const [key, problem] of this.#problems) {
      if (problem.kind === kind) this.#problems.delete(key);
    }
    const objects: Objects[K][] = [];
    let lines = 0;
    for (const raw of raws.filter(concerns)) {
      const parsed = parse(raw, twins);
      if (parsed.ok) objects.push(parsed.value);
      if (this.#note(kind, raw, parsed, lines < MAX_LINES)) lines += 1;
    }
    cluster.replaceAll(kind, objects);
    onChange();
  }

  #set<K extends Kind>(kind: K, raw: unknown): void {
    const { cluster, twins, onChange, sources } = this.#deps;
    const { parse, concerns } = sources[kind];
    if (concerns?.(raw) === false) {
      this.#remove(kind, raw);
      return;
    }
    const parsed = parse(raw, twins);
    this.#note(kind, raw, parsed, true);
    const isChanged = parsed.ok ? cluster.set(kind, parsed.value) : this.#removeFrom(kind, raw);
    if (isChanged) onChange();
  }

  #remove(kind: Kind, raw: unknown): void {
    this.#problems.delete(problemKey(kind, nameOf(raw)));
    if (this.#removeFrom(kind, raw)) this.#deps.onChange();
  }

  /** By name and uid alone, so that an object which can't be read otherwise goes, too. */
  #removeFrom(kind: Kind, raw: unknown): boolean {
    const { name, namespace, uid, version } = metadataOf(raw);
    const isNamespaced = NAMESPACED.has(kind);
    return this.#deps.cluster.delete(kind, {
      name,
      uid,
      version,
      ...(isNamespaced ? { namespace: namespace === '' ? 'default' : namespace } : {}),
    });
  }

  /** @returns whether there is a problem. */
  #note(kind: Kind, raw: unknown, parsed: Parsed<unknown>, told: boolean): boolean {
    const name = nameOf(raw);
    const key = problemKey(kind, name);
    if (parsed.ok && parsed.warnings.length === 0) {
      this.#problems.delete(key);
      return false;
    }
    const problem: ObjectProblem = {
      kind,
      name,
      skipped: !parsed.ok,
      code: parsed.ok ? 'corrected' : parsed.code,
      reason: clip(parsed.ok ? parsed.warnings.join('; ') : parsed.reason, 300),
    };
    const before = this.#problems.get(key);
    // Every change of a pod's status repeats it.
    const isKnown = before !== undefined && before.reason === problem.reason;
    if (isKnown) return true;
    this.#deps.counters.objectProblems += 1;
    if (before !== undefined || this.#problems.size < MAX_PROBLEMS)
      this.#problems.set(key, problem);
    if (!told) return true;
    const { code, reason } = problem;
    const text = parsed.ok
      ? 'An object is used with a correction'
      : 'An object is not used, the rest is enforced';
    this.#deps.env.log.warn(text, { kind, name, code, reason });
    return true;
  }

  #tellFailing(kind: Kind, reason: string | null): void {
    if (reason === null) this.#failing.delete(kind);
    else {
      this.#deps.counters.apiFailures += 1;
      this.#failing.set(kind, reason);
    }
    const faults = this.failing().map(
      (one) =>
        `network policies stay as they are: no ${one.kind} from the API server: ${one.reason}`,
    );
    this.#deps.env.health.set('API server', faults);
  }
}

const problemKey = (kind: Kind, name: string): string => `${kind} ${name}`;

function nameOf(raw: unknown): string {
  const { namespace, name } = metadataOf(raw);
  return clip(namespace === '' ? name : `${namespace}/${name}`, 300);
}

function metadataOf(raw: unknown) {
  const metadata = (raw as { metadata?: Readonly<Record<string, unknown>> } | null)?.metadata;
  const field = (key: string): string => {
    const value = metadata?.[key];
    return typeof value === 'string' ? value : '';
  };
  const version = versionOf(metadata?.['resourceVersion']);
  return { name: field('name'), namespace: field('namespace'), uid: field('uid'), version };
}
