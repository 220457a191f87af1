/** Explains what a move or a placement means for a Compose project's services and their data. */
import { setTimeout as delay } from 'node:timers/promises';
import type { Place } from '../../lib/api/placement-endpoints.ts';
import { toSafeWord } from '../../lib/core/untrusted-text.ts';
import type { CommandContext } from '../command-interface.ts';
import type { Split } from './override.ts';
import { hostsOf, listMounts, type Placement } from './placement.ts';
import type { ComposeProject } from './project.ts';

/** How long the other hosts get to say what they run of a project that has just been placed. */
const REPORT_TIMEOUT_MS = 3000;
const REPORT_POLL_MS = 50;

/**
 * Lists what runs of a project on the other hosts. A host reports the services on Docker's own
 * networks only once it knows the placement, and one with an earlier version never does.
 */
export async function listRunningElsewhere(
  placement: Placement,
  { label }: ComposeProject,
  { router }: CommandContext,
): Promise<Place[]> {
  for (const deadlineMs = performance.now() + REPORT_TIMEOUT_MS; ; await delay(REPORT_POLL_MS)) {
    const {
      nickname,
      localPeer,
      containers = [],
      peers,
      placements,
      members,
    } = await router.report();
    const { running = [], isSigned } = placements?.find(({ project }) => project === label) ?? {};
    const isAwaited = ({ nickname: host }: (typeof peers)[number]): boolean =>
      host !== nickname && placement.has(host) && !running.some((each) => each.host === host);
    if (isSigned && peers.some(isAwaited) && performance.now() < deadlineMs) continue;
    const hosts = members?.hosts ?? peers.map(({ name, nickname }) => ({ peer: name, nickname }));
    const attached = containers.flatMap(({ peer, replica, health }) => {
      if (peer === localPeer || replica?.project !== label || health === 'stopped') return [];
      const host = hosts.find((each) => each.peer === peer)?.nickname ?? peer;
      return { host, services: [replica.service] };
    });
    return [...running, ...attached];
  }
}

/** Finds the services with data that would start here before their former host has stopped them. */
export function findDataElsewhere(
  placement: Placement,
  project: ComposeProject,
  localHost: string,
  running: readonly Place[],
): string[] {
  const withData = listMounts(project).flatMap(({ service, hasData }) => (hasData ? service : []));
  const sentences = running.flatMap(({ host, services }) =>
    services.flatMap((service) => {
      const wanted = hostsOf(placement, [service]);
      return withData.includes(service) && wanted.includes(localHost) && !wanted.includes(host)
        ? `${service} is still on ${host}, with its data. Run 'weave compose' there first, and the command that it prints.`
        : [];
    }),
  );
  return [...new Set(sentences)];
}

/** Says what happens to the data of the services that leave this host, or arrive on it. */
export function describeData(
  project: ComposeProject,
  placement: Placement,
  host: string,
  running: readonly Place[],
): string[] {
  const mounts = listMounts(project);
  const before = project.recorded.placement.find((word) => word.startsWith(`${host}=`));
  return Object.keys(project.services).flatMap((name) => {
    const hosts = hostsOf(placement, [name]);
    const container = project.containers.find(({ service }) => service === name);
    const hasData = mounts.some((mount) => mount.service === name && mount.hasData);
    if (!hosts.includes(host)) {
      const successor = running.find(
        (each) => hosts.includes(each.host) && each.services.includes(name),
      );
      if (!container?.isRunning && before?.split(/[=,]/).slice(1).includes(name) === false)
        return [];
      const volumes = container?.volumes.join(', ');
      if (container && successor && (hasData || volumes))
        return `Service ${name} already runs on ${successor.host}, with its own data. What it stored here stays here${volumes && `, in ${volumes}`}.`;
      if (container && (hasData || volumes))
        return `Service ${name} stops here, and its data stays here${volumes && `, in ${volumes}`}. If it needs that data, copy it to ${hosts.join(', ')} before you start it there.`;
      return container?.isRunning ? `Service ${name} stops here.` : [];
    }
    return !container && hasData
      ? `Service ${name} is new here. If it runs on another host, first apply this placement there, and copy its data.`
      : [];
  });
}

/**
 * Warns about the local services that the moved networks leave out, or whose routing they change.
 */
export function describeServices(
  project: ComposeProject,
  moved: string[],
  split: Split | null,
): string[] {
  return Object.entries(project.services).flatMap(([name, service]) => {
    const { network_mode: mode, privileged, cap_add = [], networks = {} } = service;
    if (split?.services.includes(name) === false) return [];
    if (mode && !/^(none$|service:)/.test(mode))
      return `Service ${name} is on none of these networks: it has network_mode ${toSafeWord(mode)}.`;
    const mayRoute = privileged || cap_add.some((each) => /^(CAP_)?(NET_ADMIN|ALL)$/i.test(each));
    return mayRoute && moved.some((key) => key in networks)
      ? `Service ${name} will no longer reach the Internet through eth0. If it masquerades, as a VPN server does, replace eth0 with eth+ in its iptables rules (for wg-easy, in its device setting).`
      : [];
  });
}
