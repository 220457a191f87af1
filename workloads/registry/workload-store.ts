/**
 * The file with all that workloads must get again when they, their engine or the router start anew:
 * the lines of the book, DNS names, addresses lent to container engines. What others could use, the
 * allocator stores by itself (workloads/addresses/ipam-store.ts).
 */

import { z } from 'zod';
import { StateFile } from '../../api/host-resources.js';
import type { Env } from '../../core/env.js';
import { DelayedSave } from '../../core/io/delayed-save.js';
import { DurableFile } from '../../core/io/durable-file.js';
import { copyAside } from '../../core/io/move-aside.js';
import type { PeerName } from '../../core/peer-name.js';
import { RECORD_TYPES } from '../../dns/record-data.js';

const texts = z.array(z.string()).readonly();
/** See `StoredWorkload` in workload-book.ts. */
const workload = z.object({
  id: z.string(),
  port: z.string().nullable(),
  engine: z.string().nullable(),
  wish: z
    .object({
      cidrs: texts,
      names: texts,
      nameless: texts,
      isExact: z.boolean(),
      multicastRoute: z.boolean(),
      anycast: z.boolean(),
      hosts: z.object({ own: z.boolean(), others: texts }).nullable(),
    })
    .nullable(),
  routes: z.array(z.object({ destination: z.string(), gateway: z.string().nullable() })).readonly(),
});
/** See `Machine` in workloads/vms/machines.ts. */
const machine = z.object({ id: z.string(), label: z.string().nullable(), seenMs: z.number() });
const name = z.object({
  hostname: z.string(),
  containerId: z.string(),
  type: z.enum(RECORD_TYPES),
  data: z.string(),
  /** Belongs to an interface on the bridge, and is dropped if that is gone at the next start. */
  attached: z.boolean(),
  /** An IPv6 address that stands for an IPv4 address: see core/ipv6-twins.ts. */
  isTwin: z.boolean(),
});
const content = z.object({
  /** Who registered the names. */
  peer: z.number(),
  workloads: z.array(workload),
  machines: z.array(machine),
  names: z.array(name),
});

type Content = z.infer<typeof content>;
export type StoredName = Readonly<z.infer<typeof name>>;
type ReadonlyParts<State> = { readonly [Part in keyof State]: Readonly<State[Part]> };
/** All but the peer, for readers. */
export type StoredWorkloads = ReadonlyParts<Omit<Content, 'peer'>>;

/**
 * The top-level keys that another feature has in the file. A section is validated and written back
 * even while its feature is disabled, so the feature finds its data when it is enabled again.
 */
export interface StoreSection<State extends object = object> {
  readonly schema: z.ZodType<State> & Pick<z.ZodObject, 'shape'>;
  /** The values to use if there is no file. */
  readonly empty: State;
  /** Returns the addresses, in CIDR notation, that the feature has lent to a container engine. */
  leasedAddresses?(state: State): readonly string[];
}

/** A feature's view of its own section. */
export interface SectionStore<State> extends Pick<WorkloadStore, 'touch' | 'saved' | 'flush'> {
  /** The content of the section when the router started. */
  readonly loaded: ReadonlyParts<State>;
  /** Registers the function that supplies the current value of a key for each write. */
  keep<Part extends keyof State>(part: Part, current: () => Readonly<State[Part]>): void;
}

export interface WorkloadStoreOptions {
  /** `--db-prefix`; the file is this plus `workloads.json`. */
  readonly dbPrefix: string;
  readonly localPeer: PeerName;
  /** The sections of all other features, including disabled ones. */
  readonly sections: readonly StoreSection[];
}

export class WorkloadStore {
  /** What the file had at the start. */
  readonly loaded: StoredWorkloads;
  readonly #file: DurableFile<Content>;
  readonly #save: DelayedSave;
  /** A part that nobody keeps in this run stays as it was. */
  readonly #keepers = new Map<PropertyKey, () => unknown>();
  readonly #sections: readonly StoreSection[];

  /** @throws {WeaveError} `state-newer`, `state-unreadable` */
  constructor(
    { dbPrefix, localPeer, sections }: WorkloadStoreOptions,
    { log, health }: Pick<Env, 'log' | 'health'>,
  ) {
    const path = `${dbPrefix}${StateFile.workloads}`;
    const shape: z.ZodRawShape = Object.assign({}, ...sections.map(({ schema }) => schema.shape));
    const empty: Content = Object.assign({}, EMPTY, ...sections.map((section) => section.empty));
    this.#sections = sections;
    this.#file = new DurableFile(
      { path, content: z.object({ ...shape, ...content.shape }) },
      { log },
    );
    this.#save = new DelayedSave('names and attachments of workloads', {
      save: () => this.#file.replace(this.#content(localPeer)),
      health,
    });
    const { peer, ...stored } = this.#file.load() ?? empty;
    this.loaded = stored;
    if (peer === localPeer || stored.names.length === 0) return;
    // They are of a host that this one is a copy of, or of this one before it got another name.
    const text = 'stored names belong to another peer name; starting without them';
    log.warn(text, { file: path, kept: copyAside(path, 'other-peer') });
    this.loaded = { ...stored, names: [] };
    this.touch();
  }

  /** @param current is called for each write. */
  keep<Part extends keyof StoredWorkloads>(part: Part, current: () => StoredWorkloads[Part]): void {
    this.#keepers.set(part, current);
  }

  /** Returns the view of a section that was passed to the constructor. */
  section<State extends object>(section: StoreSection<State>): SectionStore<State> {
    if (!this.#sections.includes(section)) {
      throw new Error('the section was not registered with the workload store');
    }
    return {
      // The file was validated against the schema of this section when it was loaded.
      loaded: this.loaded as unknown as State,
      keep: (part, current) => void this.#keepers.set(part, current),
      touch: () => this.touch(),
      saved: () => this.saved(),
      flush: () => this.flush(),
    };
  }

  /** Returns the addresses that container engines held when the router started. */
  leasedAddresses(): readonly string[] {
    return this.#sections.flatMap((section) => section.leasedAddresses?.(this.loaded) ?? []);
  }

  /** To be called after each change. */
  touch(): void {
    this.#save.touch();
  }

  /** @returns why all that is kept now is not on disk; null: it is. */
  saved(): Promise<string | null> {
    return this.#save.saved();
  }

  /** Writes pending changes now. */
  async flush(): Promise<void> {
    await this.#save.flush();
  }

  /** Writes pending changes; later ones belong to a router that has stopped. */
  async close(): Promise<void> {
    await this.#save.flush();
    await this.#save.end();
  }

  #content(peer: PeerName): Content {
    const current = { ...this.loaded };
    for (const [part, read] of this.#keepers) {
      Object.assign(current, { [part]: read() });
    }
    return { ...(current as Omit<Content, 'peer'>), peer };
  }
}

const EMPTY: Content = { peer: 0, workloads: [], machines: [], names: [] };
