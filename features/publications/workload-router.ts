/** Installs the reply routes in this host's containers that are the target of a publication. */
import type { AttachedWorkload } from '../../host/linux/link-state.ts';
import { type NetnsHandle, withNetlink } from '../../host/linux/netns-manager.ts';
import { syncPolicyRouting } from '../../host/linux/policy-routing.ts';
import { errorText } from '../../lib/core/errors.ts';
import { type Family, parseCidr } from '../../lib/core/ip.ts';
import type { MemberContext } from './context.ts';
import type { FamilyPlan, Served } from './family-plan.ts';
import { type Listener, readListeners } from './listeners.ts';
import type { Publication } from './publication.ts';
import { compileWorkloadRouting } from './reply-routes.ts';

/** The publications that lead to this host's containers. */
export type WorkloadTargets = Readonly<Record<Family, readonly Served[]>>;

export class WorkloadRouter {
  readonly #context: MemberContext;
  /** The container of each publication whose routes are installed, by text. */
  #routed: ReadonlyMap<string, AttachedWorkload> = new Map();
  #mayHaveRoutes: boolean;

  /** @param mayHaveRoutes Whether the previous run may have left routes in a container. */
  constructor(context: MemberContext, mayHaveRoutes: boolean) {
    this.#context = context;
    this.#mayHaveRoutes = mayHaveRoutes;
  }

  isRouted(text: string): boolean {
    return this.#routed.has(text);
  }

  listListeners({ text, target }: Publication): Listener[] {
    const path = this.#routed.get(text)?.netnsPath;
    return (path && this.#inside(path, (netns) => readListeners(netns, [target.ports]))) || [];
  }

  /** Returns whether a publication's container has no carrier, as when its bridge port is down. */
  lacksCarrier({ text }: Publication): boolean {
    const workload = this.#routed.get(text);
    if (workload === undefined) return false;
    const hasCarrier = (netns: NetnsHandle): boolean =>
      withNetlink(netns, (netlink) => netlink.link(workload.interfaceName).hasCarrier);
    return this.#inside(workload.netnsPath, hasCarrier) === false;
  }

  /** Gives each container the routes of its publications, and removes all others. */
  async sync(plans: readonly FamilyPlan[], targets: WorkloadTargets): Promise<void> {
    if (targets[4].length === 0 && !this.#mayHaveRoutes) return;
    const routed = new Map<string, AttachedWorkload>();
    const attachments = await this.#context.host.attachments();
    const select = ({ cidrs }: AttachedWorkload, family: Family): Served[] =>
      targets[family].filter(({ to }) => cidrs.some((cidr) => parseCidr(cidr).address === to));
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
    this.#routed = routed;
    this.#mayHaveRoutes = targets[4].length > 0;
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
