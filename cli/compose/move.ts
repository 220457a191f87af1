/**
 * Plans the commands that apply a Compose override. The obvious ones are wrong: `down` loses
 * anonymous volumes, and `up` reconnects containers without their aliases. `up --force-recreate`
 * fails halfway if a service that it does not name is running, and old versions keep the bridge.
 */
import {
  type HeldNetwork,
  IDLE_SETTINGS,
  SETTINGS_LABEL,
} from '../../lib/api/placement-endpoints.ts';
import { sh } from '../../lib/core/shell.ts';
import { hasOutsiders } from './networks.ts';
import type { Override } from './override.ts';
import { type ComposeProject, countReplicas } from './project.ts';

interface Invocations {
  readonly compose: readonly string[];
  /** Repeats this run of `weave compose`, which creates the networks whose names are now free. */
  readonly weave: readonly string[];
}

/** Returns a shell command, which is empty if there is nothing to do. */
export function planMove(project: ComposeProject, override: Override, run: Invocations): string {
  const { services } = project;
  const { moved, held, split } = override;
  const isLocal = (service: string): boolean => split?.services.includes(service) ?? true;
  const containers = project.containers.filter(({ service }) => isLocal(service));
  // These are stopped, not removed, because that would orphan their anonymous volumes.
  const leaving = project.containers.flatMap(({ service, name, isRunning }) =>
    !isLocal(service) && isRunning ? name : [],
  );
  const replaced = Object.entries(project.networks).flatMap(([key, { name }]) => {
    const isOnWeave = moved.includes(key) || held.has(key);
    return (isOnWeave ? needsReplacing(project, name, held.get(key)) : wasIdle(project, name))
      ? name
      : [];
  });
  const listServices = (matches: (container: (typeof containers)[number]) => boolean) => [
    ...new Set(containers.flatMap((each) => (matches(each) ? each.service : []))),
  ];
  const outdated = listServices((each) => isOutdated(each, project, override, replaced));
  const running = listServices(({ isRunning }) => isRunning);
  const stopped = listServices(({ isRunning }) => !isRunning);
  const wanted = new Set([
    ...running,
    ...(split !== null || running.length === 0 ? project.enabledServices.filter(isLocal) : []),
  ]);
  const isKept = (service: string): boolean =>
    !outdated.includes(service) && containers.some((each) => each.service === service);
  const recreated = new Set([...wanted].filter((service) => !isKept(service)));
  // Compose orders only the services that it starts, so the jobs that they wait for run again.
  for (const service of recreated) {
    for (const job of stopped) {
      if (services[service]?.depends_on?.[job]?.condition === 'service_completed_successfully')
        recreated.add(job);
    }
  }
  const idle = [...wanted].filter((each) => !recreated.has(each) && !running.includes(each));
  const withScale = (service: string): string[] => {
    const scale = countReplicas(services[service]);
    const count = containers.filter((each) => each.service === service).length || scale;
    return count === scale ? [service] : [`--scale=${service}=${count}`, service];
  };
  const up = [...run.compose, 'up', '--no-deps'];
  const step = (command: readonly string[], targets: string[]): string[] =>
    targets.length > 0 ? [sh`${[...command, ...targets]}`] : [];
  if (split !== null && project.containers.length + replaced.length === 0)
    return split.services.length > 0 ? sh`${run.compose} up -d` : '';
  return [
    ...step(['docker', 'stop'], leaving),
    ...step([...run.compose, '--profile=*', 'stop'], replaced.length > 0 ? outdated : []),
    ...step(['docker', 'network', 'rm'], replaced),
    ...(replaced.length > 0 && held.size > 0 ? [`${sh`${run.weave}`} >/dev/null`] : []),
    ...step(
      [...up, '--force-recreate', '--no-start'],
      outdated.filter((each) => !recreated.has(each)).flatMap(withScale),
    ),
    ...step([...up, '-d'], idle.flatMap(withScale)),
    ...step([...up, '--force-recreate', '-d'], [...recreated].flatMap(withScale)),
  ].join(' && ');
}

/** Returns whether an existing network is not the one that the override needs. */
function needsReplacing(project: ComposeProject, name: string, held?: HeldNetwork): boolean {
  const { driver, settings } = project.existingNetworks.get(name) ?? {};
  if (driver !== 'weavemesh' || held === undefined) return driver === 'bridge';
  return settings !== held.Labels[SETTINGS_LABEL] && !hasOutsiders(project, name);
}

/** Returns whether an existing network is a stand-in, which a local service now needs replaced. */
function wasIdle(project: ComposeProject, name: string): boolean {
  const { settings, owner } = project.existingNetworks.get(name) ?? {};
  return settings === IDLE_SETTINGS && owner === project.name && !hasOutsiders(project, name);
}

/** Returns whether a container must be recreated, because its networks or its policy change. */
function isOutdated(
  container: ComposeProject['containers'][number],
  { services, networks, existingNetworks }: ComposeProject,
  { moved, uplinks }: Override,
  replaced: readonly string[],
): boolean {
  const {
    restart = 'no',
    network_mode = '',
    networks: own = {},
  } = services[container.service] ?? {};
  // An earlier version did not restore the restart policy of a container that had left this host.
  if (restart !== 'no' && !container.restarts) return true;
  // It shares the namespace of another service, which may be recreated.
  if (network_mode.startsWith('service:')) return replaced.length > 0;
  const needed = [
    ...moved.flatMap((key) => (key in own ? (networks[key]?.name ?? key) : [])),
    ...uplinks.flatMap(({ service, name }) => (service === container.service ? name : [])),
  ];
  // A stopped container refers to its network by ID, so it cannot start on a successor.
  const isAttached = (name: string): boolean =>
    ['', existingNetworks.get(name)?.id ?? ''].includes(container.networkIds.get(name) ?? 'none');
  return replaced.some((name) => container.networkIds.has(name)) || !needed.every(isAttached);
}
