/** Generates the lifecycle steps of an application. */
import type { Random } from '../random.ts';
import type { Timer } from '../recovery.ts';
import {
  ALIASES,
  type Application,
  canCombine,
  networksFor,
  type Replica,
  replicasOf,
  type Service,
} from './application.ts';
import type { Site } from './site.ts';
import type { Testbed } from './testbed.ts';

/** The names that the steps give to containers. */
export const NEW_NAMES = ['renamed', 'store'];

interface Action {
  readonly title: string;
  /** Changes the application. It runs both with bridges and on Weave Net. */
  readonly change?: (site: Site) => Promise<unknown>;
  /** Disrupts a host on Weave Net. Afterwards, everything must be as it was before. */
  readonly disrupt?: (testbed: Testbed) => Promise<unknown>;
}

export interface Step extends Action {
  readonly operation: string;
  /** The timers that the recovery can wait for. */
  readonly timers: readonly Timer[];
}

/** The effects of earlier steps that determine which steps are possible. */
class Plan {
  readonly application: Application;
  readonly random: Random;
  readonly stopped = new Set<string>();
  /** The networks of each container that a step has connected or disconnected. */
  readonly networks = new Map<string, readonly string[]>();
  readonly unusedNames = [...NEW_NAMES];

  constructor(application: Application, random: Random) {
    this.application = application;
    this.random = random;
  }

  /** Picks a container that has its own network namespace. */
  pick(isSuitable: (replica: Replica) => boolean): Replica | undefined {
    const services = this.application.services.filter(({ sharesWith }) => !sharesWith);
    return this.random.pick(services.flatMap(replicasOf).filter(isSuitable));
  }

  networksOf({ key, service }: Replica): readonly string[] {
    return this.networks.get(key) ?? Object.keys(service.networks);
  }

  /** Records that a service has new containers. */
  reset(service: Service): void {
    for (const { key } of replicasOf(service)) {
      this.stopped.delete(key);
      this.networks.delete(key);
    }
  }
}

/** Replicas on different hosts have the same name, so they must keep the same networks too. */
const isOnOneHost = ({ service, host }: Replica): boolean =>
  service.hosts.every((other) => other === host);

/** Returns whether a service has one container, which needs no other one on its host. */
const canMove = (service: Service, services: readonly Service[]): boolean =>
  service.hosts.length === 1 &&
  !(service.link ?? service.sharesWith) &&
  services.every(
    ({ project, link, sharesWith }) =>
      project !== service.project || ![link?.target, sharesWith].includes(service.name),
  );

const withDocker = (replica: Replica, command: string, suffix = ''): Action => ({
  title: `${replica.key} on ${replica.host}: docker ${command} … ${suffix}`.trim(),
  change: (site) => site.docker(replica, command, suffix),
});

const disruption =
  (disrupt: 'restartEngine' | 'reboot' | 'killRouter' | 'upgradeRouter') =>
  ({ application, random }: Plan): Action => {
    const host = random.pick(random.pick(application.services).hosts);
    return { title: host, disrupt: (testbed) => testbed[disrupt](host) };
  };

/** Each function plans one step, or returns undefined if its operation is impossible now. */
export const OPERATIONS: Readonly<Record<string, (plan: Plan) => Action | undefined>> = {
  recreate(plan) {
    const { service } = plan.pick(() => true) as Replica;
    plan.reset(service);
    return {
      title: `${service.project}/${service.name}`,
      change: (site) => site.up([service], '--force-recreate'),
    };
  },
  'down-up'(plan) {
    const { project } = plan.random.pick(plan.application.services);
    const services = plan.application.services.filter((each) => each.project === project);
    for (const service of services) plan.reset(service);
    return { title: project, change: (site) => site.down(project).then(() => site.up(services)) };
  },
  /** Moves a service of a placed project to another host. */
  place(plan) {
    const { application, random } = plan;
    const services = application.services.filter(({ project }) =>
      application.placedProjects.includes(project),
    );
    const service = random.pick(services.filter((each) => canMove(each, services)));
    if (service === undefined) return;
    const { project } = service;
    const host = random.pick(application.hosts.filter((each) => !service.hosts.includes(each)));
    service.hosts = [host];
    const siblings = services.filter((each) => each.project === project);
    for (const sibling of siblings) plan.reset(sibling);
    return {
      title: `${project}/${service.name} on ${host}`,
      async change(site) {
        service.hosts = [host];
        await site.place(project);
        // Only Weave Net has to replace containers, so do that on both sides.
        await site.up(siblings, '--force-recreate');
      },
    };
  },
  stop(plan) {
    const replica = plan.pick(({ key }) => !plan.stopped.has(key));
    if (replica === undefined) return;
    plan.stopped.add(replica.key);
    return withDocker(replica, 'stop');
  },
  start(plan) {
    const replica = plan.pick(({ key }) => plan.stopped.has(key));
    if (replica === undefined) return;
    plan.stopped.delete(replica.key);
    return withDocker(replica, 'start');
  },
  restart(plan) {
    const replica = plan.pick(({ key }) => !plan.stopped.has(key));
    return replica && withDocker(replica, 'restart');
  },
  rename(plan) {
    const replica = plan.pick(isOnOneHost);
    const name = replica && plan.unusedNames.shift();
    return replica && name ? withDocker(replica, 'rename', name) : undefined;
  },
  connect(plan) {
    const { application, random } = plan;
    const replica = plan.pick(isOnOneHost);
    if (replica === undefined) return;
    const current = plan.networksOf(replica);
    const usable = networksFor(application.networks, replica.service.project);
    const joined = usable.filter(({ name }) => current.includes(name));
    // Compose creates a network only on the hosts whose services use it.
    const local = application.services.filter(({ hosts }) => hosts.includes(replica.host));
    const network = random.pick(
      usable.filter(
        (each) =>
          (each.project === null || local.some(({ networks }) => each.name in networks)) &&
          !joined.includes(each) &&
          canCombine([...joined, each]),
      ),
    );
    if (network === undefined) return;
    plan.networks.set(replica.key, [...current, network.name]);
    const alias = random.chance(0.5) ? `--alias=${random.pick(ALIASES)} ` : '';
    return withDocker(replica, `network connect ${alias}${network.name}`);
  },
  disconnect(plan) {
    const replica = plan.pick((each) => isOnOneHost(each) && plan.networksOf(each).length > 1);
    if (replica === undefined) return;
    const network = plan.random.pick(plan.networksOf(replica));
    const others = plan.networksOf(replica).filter((name) => name !== network);
    plan.networks.set(replica.key, others);
    return withDocker(replica, `network disconnect ${network}`);
  },
  'toggle-health'({ application, random, stopped }) {
    const services = application.services.filter(({ hasHealthCheck }) => hasHealthCheck);
    const running = services.flatMap(replicasOf).filter(({ key }) => !stopped.has(key));
    const replica = random.pick(running);
    return replica && { title: replica.key, change: (site) => site.toggleHealth(replica) };
  },
  'restart-engine': disruption('restartEngine'),
  reboot: disruption('reboot'),
  'kill-router': disruption('killRouter'),
  'upgrade-router': disruption('upgradeRouter'),
};

/** The operations that are often impossible are listed more than once. */
const WEIGHTED_OPERATIONS = [
  ...Object.keys(OPERATIONS),
  ...['start', 'start', 'start', 'connect', 'connect', 'disconnect', 'toggle-health', 'stop'],
  ...['place', 'place'],
];

/** @param first Operations to begin with, where they are possible. */
export function generateSteps(
  application: Application,
  random: Random,
  count: number,
  first: readonly string[] = [],
): Step[] {
  const plan = new Plan(application, random);
  const initialHosts = application.services.map(({ hosts }) => hosts);
  const script = [...first];
  const steps: Step[] = [];
  while (script.length > 0 || steps.length < count) {
    const operation = script.shift() ?? random.pick(WEIGHTED_OPERATIONS);
    const action = OPERATIONS[operation]?.(plan);
    if (action === undefined) continue;
    const reconnection: Timer[] = action.disrupt ? ['redial', 'pathProbe', 'reconcile'] : [];
    steps.push({ ...action, operation, timers: [...reconnection, 'gossip'] });
  }
  // Planning has moved services, which the steps do again when they run.
  for (const [index, service] of application.services.entries())
    service.hosts = initialHosts[index] ?? [];
  return steps;
}
