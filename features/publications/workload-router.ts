/** Installs the reply routes in this host's containers that are the target of a publication. */
import type { AttachedWorkload, LinkState } from '../../host/linux/link-state.ts';
import { type NetnsHandle, withNetlink } from '../../host/linux/netns-manager.ts';
import { syncPolicyRouting } from '../../host/linux/policy-routing.ts';
import type { KernelPlan } from '../../host/reconciler/kernel-plan.ts';
import type { ReconciledPlan } from '../../host/reconciler/reconciled-plan.ts';
import { errorText } from '../../lib/core/errors.ts';
import { derive, type Fact, OwnedFact } from '../../lib/core/facts.ts';
import { type Family, type Ip, parseCidr } from '../../lib/core/ip.ts';
import type { MemberContext } from './context.ts';
import type { FamilyPlan, Served } from './family-plan.ts';
import { type Listener, readListeners } from './listeners.ts';
import type { Publication } from './publication.ts';
import { compileWorkloadRouting } from './reply-routes.ts';

interface Plan extends KernelPlan {
  readonly families: readonly FamilyPlan[];
  /** The containers' bridge ports. A container loses its routes when its port goes down. */
  readonly ports: readonly LinkState[];
}

const hasAddress = ({ cidrs }: AttachedWorkload, address: Ip | null): boolean =>
  cidrs.some((cidr) => parseCidr(cidr).address === address);

const listTargets = (families: readonly FamilyPlan[], family: Family): readonly Served[] =>
  families.find((each) => each.family === family)?.inWorkloads ?? [];

export class WorkloadRouter {
  readonly plan: ReconciledPlan<Plan>;
  readonly #context: MemberContext;
  /**
   * The container of each publication whose routes are installed, by text. It is null while the
   * containers have what the previous router left.
   */
  readonly #routed = new OwnedFact<ReadonlyMap<string, AttachedWorkload> | null>(null);
  #mayHaveRoutes: boolean;

  /**
   * @param families Null keeps the routes as they are.
   * @param mayHaveRoutes Whether the previous router may have left routes in a container.
   */
  constructor(
    context: MemberContext,
    families: Fact<readonly FamilyPlan[] | null>,
    mayHaveRoutes: boolean,
  ) {
    const { host, hostDeps, scope } = context;
    this.#context = context;
    this.#mayHaveRoutes = mayHaveRoutes;
    if (!mayHaveRoutes) this.#routed.value = new Map();
    // Other workloads' ports count only while a target has not been found.
    const ports = derive(() => {
      const names = listTargets(families.value ?? [], 4).map((it) => this.#find(it)?.portName);
      const links = names.length === 0 ? [] : hostDeps.ip.links(hostDeps.netns.host);
      return links.filter(({ name }) => names.includes(name) || names.includes(undefined));
    });
    this.plan = host.reconciler.add<Plan>(scope, {
      name: 'published containers',
      what: 'the routes of published containers',
      plan: () => families.value && { families: families.value, ports: ports.value },
      onApplied: (plan) => this.#sync(plan.families),
    });
  }

  /** Returns whether the container with this address has the routes, or null if that is unknown. */
  isRouted(publication: Publication, address: Ip | null): boolean | null {
    const workload = this.#find(publication);
    return this.#routed.value && workload !== undefined && hasAddress(workload, address);
  }

  listListeners(publication: Publication): Listener[] {
    const path = this.#find(publication)?.netnsPath;
    const read = (netns: NetnsHandle) => readListeners(netns, [publication.target.ports]);
    return (path && this.#inside(path, read)) || [];
  }

  /** Returns whether a publication's container has no carrier, as when its bridge port is down. */
  lacksCarrier(publication: Publication): boolean {
    const workload = this.#find(publication);
    if (workload === undefined) return false;
    const hasCarrier = (netns: NetnsHandle): boolean =>
      withNetlink(netns, (netlink) => netlink.link(workload.interfaceName).hasCarrier);
    return this.#inside(workload.netnsPath, hasCarrier) === false;
  }

  #find({ text }: Publication): AttachedWorkload | undefined {
    return this.#routed.value?.get(text);
  }

  /** Gives each container the routes of its publications, and removes all others. */
  async #sync(plans: readonly FamilyPlan[]): Promise<void> {
    if (listTargets(plans, 4).length === 0 && !this.#mayHaveRoutes) return;
    const routed = new Map<string, AttachedWorkload>();
    const attachments = await this.#context.host.attachments();
    const select = (workload: AttachedWorkload, family: Family): Served[] =>
      listTargets(plans, family).filter(({ to }) => hasAddress(workload, to));
    // A container can have several interfaces, but only one set of these routes.
    const isTarget = (each: AttachedWorkload) => Number(select(each, 4).length > 0);
    const byNetns = new Map(
      attachments.toSorted((a, b) => isTarget(a) - isTarget(b)).map((it) => [it.netnsPath, it]),
    );
    for (const [path, workload] of byNetns) {
      this.#inside(path, (netns) =>
        withNetlink(netns, (netlink) => {
          const { index } = netlink.link(workload.interfaceName);
          const spec = compileWorkloadRouting(plans, index, (family) => select(workload, family));
          syncPolicyRouting(netlink, spec);
          for (const { text } of select(workload, 4)) routed.set(text, workload);
        }),
      );
    }
    this.#routed.value = routed;
    this.#mayHaveRoutes = listTargets(plans, 4).length > 0;
  }

  /** Returns null on failure, because a container can exit at any time. Its verdict shows that. */
  #inside<T>(path: string, work: (netns: NetnsHandle) => T): T | null {
    const { hostDeps, env } = this.#context;
    try {
      using netns = hostDeps.netns.open(path);
      return work(netns);
    } catch (error) {
      env.log.debug('failed to enter the container of a publication', { error: errorText(error) });
      return null;
    }
  }
}
