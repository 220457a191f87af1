/** Derives from the model which codes `weave status` and `weave doctor` must and may report. */
import { LANS, subnetOf } from './environment.ts';
import { isNameRefused, listMissingGrants, reservesUngrantedName } from './expected-grants.ts';
import { expectInternet, expectPublication, listPublishedTargets } from './expected-traffic.ts';
import type { Limit } from './limits.ts';
import {
  canConnect,
  type Host,
  hostById,
  isAdmin,
  listRunningNames,
  type Model,
  mayHaveExpired,
  members,
  type Publication,
  type Rule,
  reachableFrom,
  runningMembers,
  workloadsOn,
} from './model.ts';
import {
  ABSENCE_CODES,
  type ExpectedHealth,
  type ExpectedProblem,
  type HealthCommand,
  UNREACHABLE_CODES,
} from './problem-codes.ts';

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

const problem = (description: string, ...codes: string[]): ExpectedProblem => ({
  description,
  codes,
});

/** Lists the publications whose problems a host reports. Both of their hosts and the admins do. */
const listReportedPublications = (host: Host): Publication[] =>
  host.ruleSet.publications.filter(
    (each) => isAdmin(host) || [each.server, each.host].includes(host.id),
  );

/** Lists the publications that don't work. */
function listPublicationProblems(model: Model, host: Host): ExpectedProblem[] {
  const reachable = reachableFrom(model, host, true).map(({ id }) => id);
  return listReportedPublications(host).flatMap((publication) => {
    const ends = [publication.server, publication.host];
    const name = `the publication of port ${publication.port}`;
    if (!ends.every((id) => reachable.includes(id))) {
      return problem(`a host of ${name} is unreachable`, 'publication-failed');
    }
    const expected = expectPublication(model, publication);
    if (!('why' in expected)) return [];
    const codes = expected.result === 'blocked' ? ['publication-restricted'] : [];
    return problem(`${name} fails, because ${expected.why}`, 'publication-failed', ...codes);
  });
}

function listProblems(model: Model, host: Host, command: HealthCommand): ExpectedProblem[] {
  const downPorts = workloadsOn(model, host)
    .filter(({ isPortDown }) => isPortDown)
    .map(({ id }) => problem(`the port of ${id} is down`, 'bridge-misconfigured'));
  if (host.role === 'removed') {
    // A host that missed its removal may only see that its peers refuse it.
    const codes = ['not-a-member', 'membership-mismatch'];
    // If none of them runs, it may only see that they are gone.
    if (runningMembers(model).every((member) => !canConnect(model, host, member)))
      codes.push(...UNREACHABLE_CODES);
    return [problem('this host was removed', ...codes), ...downPorts];
  }
  // A host that knows of its expiry reports that instead of its connections.
  const expiry = mayHaveExpired(model, host) ? ['not-a-member'] : [];
  const reachable = reachableFrom(model, host, true);
  const isUsable = (gateway: Host, lan: (typeof LANS)[number]): boolean =>
    reachable.includes(gateway) && !gateway.brokenLans.includes(lan);
  return [
    ...downPorts,
    ...listPublicationProblems(model, host),
    ...listMissingGrants(model, host).map((name) =>
      problem(`${name} is not granted`, 'grant-missing'),
    ),
    // A router that was shut down on purpose is not a problem for the other hosts, and neither is
    // an ephemeral host that is absent.
    ...members(model)
      .filter(({ kind }) => kind === 'permanent')
      .filter((other) => !reachable.includes(other) && other.router !== 'stopped')
      .map(({ id }) => problem(`${id} is unreachable`, ...UNREACHABLE_CODES, ...expiry)),
    // While a host is absent, only doctor must mention a target that it cannot find.
    ...(command === 'doctor' || reachesAllMembers(model, host) ? host.ruleSet.rules : [])
      // A target that has stopped still needs its rule.
      .filter(({ to }) => !model.seenNames.has(to) && !to.includes('/'))
      .map(({ to }) => problem(`the rule target ${to} has never existed`, 'rule-unmatched')),
    ...LANS.filter((lan) => {
      const routes = model.routes.filter((route) => route.lan === lan && route.isApproved);
      const isNeeded = !host.lans.includes(lan) && !host.declinedLans.includes(lan);
      const gateways = routes.map(({ gateway }) => hostById(model, gateway));
      return isNeeded && routes.length > 0 && !gateways.some((gateway) => isUsable(gateway, lan));
    }).map((lan) =>
      problem(`${lan} has no working gateway`, 'route-blocked', 'lan-silent', 'route-unreachable'),
    ),
    ...(['blocked', 'broken'].includes(expectInternet(model, host).result)
      ? [problem('the exit node is unavailable', 'exit-node-blocked')]
      : []),
  ];
}

/** A documented limit, whether it applies now, and the codes that a host may then report. */
type Tolerance = readonly [limit: Limit, applies: boolean, codes: readonly string[]];

/** Lists what a host may report because it has lost other hosts, or its own membership. */
function listAbsenceTolerances(model: Model, host: Host): Tolerance[] {
  const reachable = reachableFrom(model, host);
  const absent = members(model).filter((other) => !reachable.includes(other));
  const isAbsent = (id: string | null): boolean => absent.some((other) => other.id === id);
  const mayBeRevoked = host.role === 'removed' || mayHaveExpired(model, host);
  const hasRules = host.ruleSet.rules.length > 0;
  const exitCodes = ['exit-node-blocked', 'route-unreachable', 'resolver-unusable'];
  return [
    ['hostAbsent', absent.length > 0, ABSENCE_CODES],
    [
      'hostAbsent',
      model.routes.some(({ gateway }) => isAbsent(gateway)),
      ['route-blocked', 'route-unreachable'],
    ],
    [
      'exitBlocked',
      isAbsent(host.exit) || expectInternet(model, host).result !== 'open',
      exitCodes,
    ],
    [
      'mayBeCutOff',
      absent.some(({ kind }) => kind !== 'permanent'),
      ['fleet-absent', 'host-isolated'],
    ],
    ['targetUnchecked', absent.length > 0 && hasRules, ['rule-unmatched']],
    ['removalUnknown', mayBeRevoked, ['not-a-member', 'membership-mismatch']],
    // A removed host has lost its addresses, and keeps routes and publications that the model has
    // forgotten.
    [
      'removalUnknown',
      host.role === 'removed',
      [
        ...['no-host-address', 'dhcp-unavailable', 'fleet-absent', 'host-isolated'],
        ...['route-blocked', 'route-not-usable', 'route-not-advertised'],
        ...['rule-unsigned', 'route-unsigned', 'publication-failed'],
      ],
    ],
  ];
}

/** Lists what a host may report about the publications that may work or not. */
function listPublicationTolerances(model: Model, host: Host): Tolerance[] {
  const reachable = reachableFrom(model, host).map(({ id }) => id);
  return listReportedPublications(host).flatMap((publication): Tolerance[] => {
    const expected = expectPublication(model, publication);
    const isAbsent = [publication.server, publication.host].some((id) => !reachable.includes(id));
    const limit = expected.result === 'unspecified' ? expected.limit : null;
    const hasReplicas = listPublishedTargets(model, publication).length > 1;
    return [
      ['hostAbsent', isAbsent, ['publication-failed']],
      [limit ?? 'hostAbsent', limit !== null, ['publication-failed']],
      [
        'publishedReplica',
        hasReplicas && expected.result !== 'open',
        ['publication-failed', 'publication-restricted'],
      ],
    ];
  });
}

/** Returns whether a host ignores a rule's target on every member that runs it. */
function isTargetUntrusted(model: Model, host: Host, { to }: Rule): boolean {
  const owners = members(model).filter((owner) => listRunningNames(model, owner).includes(to));
  return owners.length > 0 && owners.every((owner) => isNameRefused(model, owner, to, host));
}

export function listTolerances(model: Model, host: Host): Tolerance[] {
  const all = [host, ...members(model)];
  const { rules } = host.ruleSet;
  const hasIdleWorkload = workloadsOn(model, host).some(
    ({ isRunning, isPortDown }) => !isRunning || isPortDown,
  );
  return [
    ...listAbsenceTolerances(model, host),
    ...listPublicationTolerances(model, host),
    ['udpBlocked', all.some(({ isUdpBlocked }) => isUdpBlocked), ['over-tcp', 'no-datagrams']],
    ['badLink', model.mayHaveLostProbes, ['poor-link']],
    [
      'portTaken',
      host.takenPort !== null,
      ['dns-listen-failed', 'listener-failed', 'dhcp-unavailable'],
    ],
    ['operatorFirewall', host.blocksInternet, ['firewall-restricts']],
    ['diskFull', host.isDiskFull, ['allocation-unsaved', 'operation-failed']],
    // `listProblems` has the hosts that must report a missing grant. Others may have seen it too.
    [
      'grantMissing',
      all.some((other) => listMissingGrants(model, other).length > 0) ||
        reservesUngrantedName(model, host),
      ['grant-missing'],
    ],
    [
      'untrustedTarget',
      rules.some((rule) => isTargetUntrusted(model, host, rule)),
      ['rule-unmatched'],
    ],
    ['renumbered', host.hasRejoined, ['renumbered']],
    ['nameChanged', all.some(({ formerNames }) => formerNames.length > 0), ['rule-name-kept']],
    [
      'leaseReserved',
      rules.length > 0 && model.workloads.some(({ isRunning }) => !isRunning),
      ['rule-name-kept', 'rule-unmatched'],
    ],
    // Doctor cannot probe a target that holds an address but has no working port.
    ['leaseReserved', rules.length > 0 && hasIdleWorkload, ['not-checked']],
    [
      'nameChanged',
      rules.some((rule) => !targetExists(model, rule)),
      ['rule-name-kept', 'rule-unmatched'],
    ],
    ['needsForwarding', model.routes.length > 0, ['route-not-usable']],
    [
      'ownRouteWins',
      all.some(({ brokenLans }) => brokenLans.length > 0),
      ['lan-silent', 'route-unreachable', 'other-site'],
    ],
  ];
}

export function expectHealth(model: Model, host: Host, command: HealthCommand): ExpectedHealth {
  return {
    problems: listProblems(model, host, command),
    tolerated: listTolerances(model, host).flatMap(([, applies, codes]) => (applies ? codes : [])),
  };
}
