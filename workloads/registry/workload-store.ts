/**
 * The file with all that workloads must get again when they, their engine or the router start anew:
 * the lines of the book, DNS names, addresses lent to container engines. What others could use, the
 * allocator stores by itself (workloads/addresses/ipam-store.ts).
 */
import { z } from 'zod';
import { StateFile } from '../../api/host-resources.js';
import type { Health } from '../../core/health.js';
import { DelayedSave } from '../../core/io/delayed-save.js';
import { DurableFile } from '../../core/io/durable-file.js';
import { copyAside } from '../../core/io/move-aside.js';
import type { Logger } from '../../core/log.js';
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
/** See `Lease` in docker/leases.ts. */
const lease = z.object({
  cidr: z.string(),
  isReleased: z.boolean(),
  endpoint: z
    .object({
      id: z.string(),
      network: z.string(),
      sandbox: z.string(),
      hasMulticastRoute: z.boolean(),
    })
    .nullable(),
  container: z.object({ id: z.string(), name: z.string(), engine: z.string() }).nullable(),
  isForeign: z.boolean(),
});
const network = z.object({ hasMulticast: z.boolean(), mtu: z.number().nullable() });
const content = z.object({
  /** Who registered the names. */
  peer: z.number(),
  /** During which pods got their addresses; empty: none did. */
  boot: z.string(),
  workloads: z.array(workload),
  machines: z.array(machine),
  names: z.array(name),
  leases: z.array(lease),
  /** Networks of Docker by id. */
  networks: z.array(z.tuple([z.string(), network])),
  /** See docker/reconnections.ts. */
  reconnections: z.array(
    z.object({
      engine: z.string(),
      container: z.object({ id: z.string(), name: z.string() }),
      network: z.string(),
      aliases: texts,
    }),
  ),
});

type Content = z.infer<typeof content>;
export type StoredName = Readonly<z.infer<typeof name>>;
export type StoredLease = Readonly<z.infer<typeof lease>>;
/** All but the peer, for readers. */
export type StoredWorkloads = {
  readonly [Part in Exclude<keyof Content, 'peer'>]: Readonly<Content[Part]>;
};

export class WorkloadStore {
  /** What the file had at the start. */
  readonly loaded: StoredWorkloads;
  readonly #file: DurableFile<Content>;
  readonly #save: DelayedSave;
  /** A part that nobody keeps in this run stays as it was. */
  #keepers: { [Part in keyof StoredWorkloads]?: () => StoredWorkloads[Part] } = {};

  /**
   * @param options.dbPrefix `--db-prefix`; the file is this plus `workloads.json`.
   * @throws {WeaveError} `state-newer`, `state-unreadable`
   */
  constructor(
    { dbPrefix, localPeer }: { readonly dbPrefix: string; readonly localPeer: PeerName },
    { log, health }: { readonly log: Logger; readonly health: Health },
  ) {
    const path = `${dbPrefix}${StateFile.workloads}`;
    this.#file = new DurableFile({ path, content }, { log });
    this.#save = new DelayedSave('names and attachments of workloads', {
      save: () => this.#file.replace(this.#content(localPeer)),
      health,
    });
    const { peer, ...stored } = this.#file.load() ?? EMPTY;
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
    this.#keepers = { ...this.#keepers, [part]: current };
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
    for (const [part, read] of Object.entries(this.#keepers)) {
      Object.assign(current, { [part]: read() });
    }
    return { ...(current as Omit<Content, 'peer'>), peer };
  }
}

const EMPTY: Content = {
  peer: 0,
  boot: '',
  workloads: [],
  machines: [],
  names: [],
  leases: [],
  networks: [],
  reconnections: [],
};
