/** Derives from the model whether `weave status` and `weave doctor` should report a problem. */
import { LANS, subnetOf } from './environment.js';
import { expectInternet } from './expected-traffic.js';
import type { Limit } from './limits.js';
import {
  connectedTo,
  type Host,
  hostById,
  isCut,
  type Model,
  members,
  type Rule,
  reachableFrom,
  runningMembers,
  workloadsOn,
} from './model.js';

export interface ExpectedHealth {
  /** The problems that are present. If there are any, the host must not report "OK". */
  readonly problems: readonly string[];
  /** Conditions that the host may report, each with a pattern that matches such a report. */
  readonly tolerated: readonly { readonly limit: Limit; readonly pattern: RegExp }[];
}

/** Returns whether a rule's target exists on any member, even one that is unreachable. */
export function targetExists(model: Model, { to }: Rule): boolean {
  return (
    members(model).some(({ name, formerNames }) => [name, ...formerNames].includes(to)) ||
    members(model).some((host) =>
      workloadsOn(model, host).some(({ names }) => names.includes(to)),
    ) ||
    model.routes.some(({ lan }) => subnetOf(lan) === to)
  );
}

function reachesAllMembers(model: Model, host: Host): boolean {
  const reachable = reachableFrom(model, host, true);
  return members(model).every((member) => reachable.includes(member));
}

function listProblems(model: Model, host: Host, command: string): string[] {
  if (host.role === 'removed') return ['this host was removed'];
  const reachable = reachableFrom(model, host, true);
  const isUsable = (gateway: Host, lan: (typeof LANS)[number]): boolean =>
    reachable.includes(gateway) && !gateway.brokenLans.includes(lan);
  return [
    ...(host.hasClosedPorts ? ['the firewall blocks the ports of the router'] : []),
    ...workloadsOn(model, host)
      .filter(({ isPortDown }) => isPortDown)
      .map(({ id }) => `the port of ${id} is down`),
    // A router that was shut down on purpose is not a problem for the other hosts, and neither is
    // an ephemeral host that is absent.
    ...members(model)
      .filter(({ kind }) => kind === 'permanent')
      .filter((other) => !reachable.includes(other) && other.router !== 'stopped')
      .map(({ id }) => `${id} is unreachable`),
    ...connectedTo(model, host)
      .filter((other) => !reachableFrom(model, host).includes(other))
      .map(({ id }) => `${id} has only a direct link`),
    // While a host is absent, only doctor must mention a target that it cannot find.
    ...(command === 'doctor' || reachesAllMembers(model, host) ? host.ruleSet.rules : [])
      // A target that has stopped still needs its rule.
      .filter(({ to }) => !model.seenNames.has(to) && !to.includes('/'))
      .map(({ to }) => `the rule target ${to} has never existed`),
    ...LANS.filter((lan) => {
      const routes = model.routes.filter((route) => route.lan === lan && route.isApproved);
      const isNeeded = !host.lans.includes(lan) && !host.declinedLans.includes(lan);
      const gateways = routes.map(({ gateway }) => hostById(model, gateway));
      return isNeeded && routes.length > 0 && !gateways.some((gateway) => isUsable(gateway, lan));
    }).map((lan) => `${lan} has no working gateway`),
    ...(['blocked', 'broken'].includes(expectInternet(model, host).result)
      ? ['the exit node is unavailable']
      : []),
  ];
}

export function expectHealth(model: Model, host: Host, command = 'doctor'): ExpectedHealth {
  const all = members(model);
  const others = all.filter((other) => other !== host);
  const reachable = reachableFrom(model, host);
  const conditions: [Limit, boolean, RegExp][] = [
    [
      'udpBlocked',
      all.some((candidate) => candidate.isUdpBlocked || candidate.hasClosedPorts),
      /UDP|TCP|heartbeat/,
    ],
    ['narrowPath', all.some(({ mtu }) => mtu < 1500), /MTU/],
    ['badLink', true, /avoided|packet loss/],
    ['portTaken', host.takenPort !== null, /another program|in use/],
    ['operatorFirewall', all.some(({ blocksInternet }) => blocksInternet), /198\.51\.100\.80/],
    ['oldPassword', host.hasOldPassword, /not the current network password/],
    ['diskFull', all.some(({ isDiskFull }) => isDiskFull), /space|disk|save/],
    ['natNeedsRelay', reachable.length < runningMembers(model).length, /./],
    ['natNeedsRelay', others.some((other) => isCut(model, host, other)), /relay/],
    ['routerStopped', others.some(({ router }) => router !== 'running'), /./],
    [
      'mayBeCutOff',
      others.some((other) => other.kind !== 'permanent' && !reachable.includes(other)),
      /absent/,
    ],
    ['targetUnchecked', !reachesAllMembers(model, host), /the rule .* could not be checked/],
    ['renumbered', host.hasRejoined, /renumbered/],
    ['nameChanged', all.some(({ formerNames }) => formerNames.length > 0), /former name|renamed/],
    ['leaseReserved', model.workloads.some(({ isRunning }) => !isRunning), /rule/],
    ['awaitsApproval', model.routes.some(({ isApproved }) => !isApproved), /approv/],
    ['awaitsApproval', host.ruleSet.rules.some((rule) => !targetExists(model, rule)), /rule/],
    ['needsForwarding', model.routes.length > 0, /forwarding/],
    ['ownRouteWins', all.some(({ brokenLans }) => brokenLans.length > 0), /192\.168\./],
  ];
  return {
    problems: listProblems(model, host, command),
    tolerated: conditions.flatMap(([limit, isPresent, pattern]) =>
      isPresent ? [{ limit, pattern }] : [],
    ),
  };
}
