/**
 * Persists the workload registry's entries, the DNS names, and the addresses that are leased to
 * container engines. This state must survive a restart of a workload, a container engine or the
 * router. The allocator stores its own state separately (workloads/addresses/ipam-store.ts).
 */

import * as z from 'zod';
import { DNS_RECORD_TYPES } from '../../dns/record-data.ts';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import { CONTAINER_HEALTH_STATES, isContainerId } from '../../lib/core/containers.ts';
import type { Env } from '../../lib/core/env.ts';
import { announce } from '../../lib/core/facts.ts';
import { createBackupHardLink } from '../../lib/core/io/backup-file.ts';
import { DebouncedSaver } from '../../lib/core/io/debounced-saver.ts';
import { JournalledFile } from '../../lib/core/io/journalled-file.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { storedWorkloadSchema } from './workload-registry.ts';

/** The information about a VM that is saved to disk. */
const vm = z.object({
  /** The ID under which the VM's addresses are allocated. */
  id: z.string(),
  /**
   * The VM's DNS name without the domain, taken from the hostname in its DHCP request. It is null
   * if the hostname is unknown.
   */
  label: z.string().nullable(),
  /**
   * The label that is registered in DNS, or null if there is none. It differs from `label` if that
   * name was already in use.
   */
  dnsLabel: z.string().nullable().default(null),
  /** The wall-clock time at which the VM was last seen running. */
  lastSeenMs: z.number(),
  /** The `key` of the VM's bridge port, or null if the VM is not running. */
  portKey: z.string().nullable().default(null),
  /** Whether the VM uses DHCP, which means that it can safely be given a different address. */
  usesDhcp: z.boolean().default(false),
  /** The settings in the last lease that this host gave the VM since it started, or null. */
  lease: z
    .object({ gateway: z.string().nullable(), nameServer: z.string().nullable() })
    .nullable()
    .default(null),
});
export type StoredVm = z.infer<typeof vm>;

const name = z.object({
  hostname: z.string(),
  containerId: z.string(),
  type: z.enum(DNS_RECORD_TYPES),
  data: z.string(),
  /**
   * Whether the DNS name belongs to a workload or host address on the bridge. Such a name is only
   * restored after a router restart if its owner is still attached.
   */
  attached: z.boolean(),
  /** Whether the data is an IPv6 address derived from an IPv4 address. */
  isDerivedIpv6: z.boolean(),
  /** Whether the router derived the name from a container. */
  isAutomatic: z.optional(z.boolean()),
});
/** A container's place in its Compose project. */
export const storedReplicaSchema = z.object({
  project: z.string(),
  service: z.string(),
  number: z.number().nullable(),
});
/** The schema of a local container's `ContainerSummary`, without the addresses. */
const container = z.object({
  id: z.string().refine(isContainerId),
  name: z.string(),
  replica: storedReplicaSchema.nullable(),
  health: z.enum(CONTAINER_HEALTH_STATES),
  /** A label that would name the container, but is ignored because its image may have set it. */
  ambiguousLabel: z.optional(z.string()),
});
const content = z.object({
  /** The peer name under which the DNS names were registered. */
  peerName: z.number(),
  workloads: z.array(storedWorkloadSchema),
  vms: z.array(vm),
  names: z.array(name),
  containers: z.array(container).default([]),
});

type Content = z.infer<typeof content>;
export type StoredDnsName = Readonly<z.infer<typeof name>>;
type ReadonlyParts<State> = { readonly [Part in keyof State]: Readonly<State[Part]> };
/** A read-only view of the file's contents, without the peer name. */
export type StoredWorkloads = ReadonlyParts<Omit<Content, 'peerName'>>;

/**
 * Describes the top-level keys that another feature, such as the Docker plugin, stores in
 * `workloads.json`. The store preserves these keys even while that feature is disabled.
 */
export interface WorkloadStoreSectionSpec<State extends object = object> {
  readonly schema: z.ZodType<State> & Pick<z.ZodObject, 'shape'>;
  /** The initial values of the feature's keys, used if `workloads.json` does not exist yet. */
  readonly empty: State;
  /** Returns the addresses that the feature has leased to a container engine. */
  leasedAddresses?(state: State): readonly LeasedAddress[];
}

export interface LeasedAddress {
  /** The address on the container's interface, in CIDR notation. */
  readonly cidr: string;
  /** The address under which the allocator knows it, if that is another one. */
  readonly allocatedAs?: string | undefined;
  /** An address that is allocated in addition to `cidr`. */
  readonly standIn?: string | undefined;
}

/** Gives a feature access to its section of `workloads.json`. */
export interface WorkloadStoreSectionAccessor<State>
  extends Pick<WorkloadStore, 'markDirty' | 'flush'> {
  /** The content of the section when the router started. */
  readonly loaded: ReadonlyParts<State>;
  /**
   * Registers a callback that supplies the value of one top-level key of `workloads.json`. The
   * store calls it whenever it writes the file.
   */
  registerProvider<Part extends keyof State>(
    part: Part,
    current: () => Readonly<State[Part]>,
  ): void;
}

export interface WorkloadStoreOptions {
  /** The value of `--db-prefix`. The file name `workloads.json` is appended to this prefix. */
  readonly dbPrefix: string;
  readonly localPeer: PeerName;
  /**
   * The parts of `workloads.json` that other features own. Disabled features must be included, so
   * that their data is preserved.
   */
  readonly sections: readonly WorkloadStoreSectionSpec[];
}

export class WorkloadStore {
  /** The file's contents at startup. */
  readonly loaded: StoredWorkloads;
  readonly #file: JournalledFile<Content>;
  readonly #localPeer: PeerName;
  readonly #save: DebouncedSaver;
  /**
   * The callbacks that supply the current value of each key. A key without a callback keeps the
   * value that was loaded at startup.
   */
  readonly #providers = new Map<PropertyKey, () => unknown>();
  readonly #sections: readonly WorkloadStoreSectionSpec[];

  /**
   * Loads the file.
   * @throws {WeaveError} `state-newer` or `state-unreadable`.
   */
  constructor(
    { dbPrefix, localPeer, sections }: WorkloadStoreOptions,
    { log, health }: Pick<Env, 'log' | 'health'>,
  ) {
    const path = `${dbPrefix}${StateFileName.workloads}`;
    const shape: z.ZodRawShape = Object.assign({}, ...sections.map(({ schema }) => schema.shape));
    const empty: Content = Object.assign({}, EMPTY, ...sections.map((section) => section.empty));
    this.#sections = sections;
    this.#file = new JournalledFile(
      { file: path, journal: `${dbPrefix}${StateFileName.workloadJournal}` },
      z.object({ ...shape, ...content.shape }),
      log,
    );
    this.#localPeer = localPeer;
    this.#save = new DebouncedSaver('workload names and attachments', {
      save: () => this.#file.write(this.#content()),
      health,
    });
    const { peerName, ...stored } = this.#file.load() ?? empty;
    this.loaded = stored;
    if (peerName === localPeer || stored.names.length === 0) return;
    // The stored peer name differs, so either this host is a clone or its peer name has changed.
    const text = 'stored DNS names belong to a different peer name; discarding them';
    log.warn(text, { file: path, kept: createBackupHardLink(path, 'other-peer') });
    this.loaded = { ...stored, names: [] };
    this.markDirty();
  }

  /**
   * Registers a callback that supplies the value of one top-level key of `workloads.json`. The
   * store calls it whenever it writes the file.
   */
  registerProvider<Part extends keyof StoredWorkloads>(
    part: Part,
    current: () => StoredWorkloads[Part],
  ): void {
    this.#providers.set(part, current);
  }

  /**
   * Returns an accessor for one section of the file. The section must have been passed to the
   * constructor.
   */
  section<State extends object>(
    section: WorkloadStoreSectionSpec<State>,
  ): WorkloadStoreSectionAccessor<State> {
    if (!this.#sections.includes(section)) {
      throw new Error('this section of workloads.json was not registered with the workload store');
    }
    return {
      // The cast is safe, because the file was validated against this section's schema when it was
      // loaded.
      loaded: this.loaded as unknown as State,
      registerProvider: (part, current) => void this.#providers.set(part, current),
      markDirty: () => this.markDirty(),
      flush: () => this.flush(),
    };
  }

  /**
   * Returns the addresses that were allocated to container engines, according to the file that was
   * loaded at startup.
   */
  leasedAddresses(): readonly LeasedAddress[] {
    return this.#sections.flatMap((section) => section.leasedAddresses?.(this.loaded) ?? []);
  }

  /**
   * Schedules a write of `workloads.json`. Call this whenever any of the stored data changes. A
   * function that has called `dependOn` with this store then runs again.
   */
  markDirty(): void {
    this.#save.markChanged();
    announce(this);
  }

  /** Writes pending changes now. */
  async flush(): Promise<void> {
    await this.#save.flush();
  }

  /** Writes any pending changes to disk and closes the store. Later changes are not saved. */
  async close(): Promise<void> {
    await this.#save.flush();
    await this.#save.end();
    await this.#file.close();
  }

  #content(): Content {
    const current = { ...this.loaded };
    for (const [part, read] of this.#providers) {
      Object.assign(current, { [part]: read() });
    }
    return { ...(current as Omit<Content, 'peerName'>), peerName: this.#localPeer };
  }
}

const EMPTY: Content = { peerName: 0, workloads: [], vms: [], names: [], containers: [] };
