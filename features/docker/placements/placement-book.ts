/**
 * Knows where each Compose project's services belong. The placement that an admin has signed
 * decides. Without one, as in a network without a password, the one that this host applied does.
 * No placement binds a host that the network has removed.
 */

import type {
  AppliedPlacement,
  HeldNetwork,
  Place,
  PlacementReport,
} from '../../../lib/api/placement-endpoints.ts';
import type { ComposeReplica } from '../../../lib/core/compose-labels.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { derive } from '../../../lib/core/facts.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import { truncateForErrorMessage } from '../../../lib/core/untrusted-text.ts';
import { isRevokedStatus } from '../../../lib/health/connection-problems.ts';
import type { DockerContext } from '../context.ts';
import { ProjectDirectory } from './project-directory.ts';
import { planPlacement, readSignedPlacements, type ServicesByHost } from './signed-placements.ts';

export type ServiceId = Pick<ComposeReplica, 'project' | 'service'>;

export class PlacementBook {
  readonly directory: ProjectDirectory;
  readonly #context: DockerContext;
  readonly #applied: Map<string, AppliedPlacement>;
  /** What the network has decided. A removed host receives no further placement. */
  readonly decided = derive(() => {
    const { members } = this.#context;
    const isRevoked = isRevokedStatus(members?.status);
    const signed = members === null || isRevoked ? null : readSignedPlacements(members);
    return { isRevoked, signed: signed ?? new Map<string, ServicesByHost>() };
  });

  constructor(context: DockerContext) {
    this.#context = context;
    this.directory = new ProjectDirectory(context.localPeer, context.mesh.records);
    this.#applied = new Map(context.saved.loaded.placements);
    context.saved.registerProvider('placements', () => [...this.#applied]);
  }

  get applied(): ReadonlyMap<string, AppliedPlacement> {
    return this.#applied;
  }

  get isRevoked(): boolean {
    return this.decided.value.isRevoked;
  }

  get signed(): ReadonlyMap<string, ServicesByHost> {
    return this.decided.value.signed;
  }

  get projects(): string[] {
    return [...new Set([...this.signed.keys(), ...this.#applied.keys()])].sort();
  }

  get isEmpty(): boolean {
    return this.signed.size + this.#applied.size === 0;
  }

  get heldNetworks(): HeldNetwork[] {
    return [...this.#applied.values()].flatMap(({ heldNetworks }) => heldNetworks);
  }

  /** Returns whether a project's placement names this host, or has been applied here. */
  concernsThisHost(project: string): boolean {
    return this.#applied.has(project) || !!this.signed.get(project)?.has(this.#context.localPeer);
  }

  /** Returns whether a service may run on a host. An unplaced project may run anywhere. */
  allows({ project, service }: ServiceId, host = this.#context.localPeer): boolean {
    if (this.isRevoked) return true;
    const signed = this.signed.get(project);
    if (signed !== undefined) return signed.get(host)?.includes(service) === true;
    const applied = host === this.#context.localPeer ? this.#applied.get(project) : undefined;
    return applied?.services.includes(service) ?? true;
  }

  /** Returns whether a placement names a service for another host, and not for this one. */
  isPlacedElsewhere(id: ServiceId): boolean {
    if (this.allows(id)) return false;
    return this.placesOf(id.project).some(({ services }) => services.includes(id.service));
  }

  nameOf(host: PeerName): string {
    const { authority, mesh } = this.#context;
    return authority?.nicknameOf(host) ?? mesh.findPeer(host)?.nickname ?? formatPeerName(host);
  }

  placesOf(project: string): readonly Place[] {
    const signed = this.signed.get(project);
    if (signed === undefined) return this.#applied.get(project)?.places ?? [];
    return [...signed]
      .map(([host, services]) => ({ host: this.nameOf(host), services }))
      .sort((a, b) => (a.host < b.host ? -1 : 1));
  }

  report(): PlacementReport[] {
    return this.projects.map((project) => ({
      project,
      places: this.placesOf(project),
      isSigned: this.signed.has(project),
      running: this.directory
        .find(project)
        .map(({ host, running }) => ({ host: this.nameOf(host), services: running })),
    }));
  }

  /**
   * Signs a placement, and returns whether it is new.
   * @throws {RequestError} `not-admin`, `membership-full` or `placement-refused`.
   */
  sign(project: string, places: readonly Place[]): boolean {
    const { authority } = this.#context;
    if (authority === null) throw refusal('a network without a password cannot sign a placement');
    authority.assertAdmin();
    const { members } = authority;
    const placement = places.map(({ host, services }) => {
      const peer = members.hostNames.resolve(host);
      if (peer === null || members.store.acceptedKeyOf(peer) === null)
        throw refusal(`no member is called ${truncateForErrorMessage(host)}`);
      return [peer, [...new Set(services)]] as const;
    });
    const changes = planPlacement(members, project, new Map(placement));
    members.setPolicies(changes);
    return changes.length > 0;
  }

  /** Remembers or forgets what this host has applied, and returns whether that is a change. */
  apply(project: string, applied: AppliedPlacement | null): boolean {
    const before = JSON.stringify(this.#applied.get(project) ?? null);
    if (applied === null) this.#applied.delete(project);
    else this.#applied.set(project, applied);
    this.#context.saved.markDirty();
    return JSON.stringify(applied) !== before;
  }
}

const refusal = (text: string): RequestError => new RequestError('placement-refused', text, 409);
