/** Explains what a move or a placement means for a Compose project's services and their data. */
import type { RouterStatusReport } from '../lib/api/status-report.js';
import { toSafeWord } from '../lib/core/untrusted-text.js';
import { hostsOf, listMounts, type Placement } from './compose-placement.js';
import type { Split } from './io/compose-override.js';
import type { ComposeProject } from './io/compose-project.js';

/** Finds the services with data that would start here before their former host has stopped them. */
export function findDataElsewhere(
  placement: Placement,
  project: ComposeProject,
  { nickname, containers = [], members, peers }: RouterStatusReport,
): string[] {
  const withData = listMounts(project).flatMap(({ service, hasData }) => (hasData ? service : []));
  const hosts = members?.hosts ?? peers.map(({ name, nickname }) => ({ peer: name, nickname }));
  const sentences = containers.flatMap(({ peer, replica, health }) => {
    if (replica?.project !== project.label || health === 'stopped') return [];
    if (!withData.includes(replica.service)) return [];
    const former = hosts.find((each) => each.peer === peer)?.nickname ?? peer;
    const wanted = hostsOf(placement, [replica.service]);
    return wanted.includes(nickname) && !wanted.includes(former)
      ? `${replica.service} is still on ${former}, with its data. Run 'weave compose' there first, and the command that it prints.`
      : [];
  });
  return [...new Set(sentences)];
}

/** Says what happens to the data of the services that leave this host, or arrive on it. */
export function describeData(
  project: ComposeProject,
  placement: Placement,
  host: string,
): string[] {
  const mounts = listMounts(project);
  const before = project.recorded.placement.find((word) => word.startsWith(`${host}=`));
  return Object.keys(project.services).flatMap((name) => {
    const hosts = hostsOf(placement, [name]);
    const container = project.containers.find(({ service }) => service === name);
    const hasData = mounts.some((mount) => mount.service === name && mount.hasData);
    if (!hosts.includes(host)) {
      if (!container?.isRunning && before?.split(/[=,]/).slice(1).includes(name) === false)
        return [];
      const volumes = container?.volumes.join(', ');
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
