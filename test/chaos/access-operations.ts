/** The operations with which an admin changes rules, grants and publications. */
import { subnetOf } from './environment.ts';
import {
  endWithdrawals,
  isGranted,
  isNameRefused,
  isTrusted,
  needsGrants,
  recordEarlierWithdrawals,
  recordWithdrawal,
} from './expected-grants.ts';
import {
  expectPublication,
  listOverlayEndpoints,
  listPublishedTargets,
  type OverlayEndpoint,
} from './expected-traffic.ts';
import {
  type Host,
  hasUncertainReach,
  hasVpn,
  hostById,
  isAdmin,
  isCut,
  keepClosed,
  listRunningNames,
  type Model,
  members,
  namesIn,
  type Protocol,
  type Publication,
  type Rule,
  type RuleSet,
  reachableFrom,
  SERVICE_PORTS,
  withoutPublications,
} from './model.ts';
import { type Operation, on, type Step, usableHosts, withAdmin } from './step.ts';

/** Returns the admins that know the newest rules, unless it is unclear which hosts they reach. */
function listRuleEditors(model: Model): Host[] {
  const newest = Math.max(...model.hosts.map(({ ruleSet }) => ruleSet.version));
  if (model.hosts.some((host) => hasUncertainReach(model, host))) return [];
  return usableHosts(model).filter((host) => isAdmin(host) && host.ruleSet.version === newest);
}

/** Creates the step in which an admin's command changes what it has signed. */
function decide(
  model: Model,
  admin: Host,
  title: string,
  command: string,
  change: () => Partial<RuleSet>,
): Step {
  return {
    title: `${title} by ${admin.id}`,
    commands: [on(admin, command)],
    apply() {
      admin.ruleSet = { ...admin.ruleSet, ...change(), version: admin.ruleSet.version + 1 };
      const { rules } = admin.ruleSet;
      endWithdrawals(model, ({ name }) => !namesIn(rules).includes(name));
      for (const host of members(model)) {
        host.formerNames = host.formerNames.filter((name) => rules.some(({ to }) => to === name));
      }
    },
  };
}

// Rules

export const formatRule = ({ from, to, protocol }: Rule): string =>
  `${from} ${to}${protocol === null ? '' : `:${SERVICE_PORTS[protocol]}`}`;

/** Writes a name in full, so that it is not refused for resembling another while it is absent. */
const qualify = (end: string): string =>
  /^(any|nobody)$|\//.test(end) ? end : `${end}.weave.local`;

/** Adds a rule, and grants each name that no rule had to the workers whose claim was accepted. */
function addRule(model: Model, admin: Host, rule: Rule): Partial<RuleSet> {
  const { rules, grants, withdrawnGrants = [] } = admin.ruleSet;
  const newNames = namesIn([rule]).filter((name) => !namesIn(rules).includes(name));
  const added = reachableFrom(model, admin)
    .filter(needsGrants)
    .flatMap((host) =>
      listRunningNames(model, host)
        .filter((name) => newNames.includes(name) && !isGranted(host, name, admin))
        .filter((name) => !isNameRefused(model, host, name, admin))
        .filter((name) => !withdrawnGrants.some((it) => it.host === host.id && it.name === name))
        .map((name) => ({ host: host.id, name })),
    );
  const isKnown = rules.some((other) => formatRule(other) === formatRule(rule));
  return { rules: isKnown ? rules : [...rules, rule], grants: [...grants, ...added] };
}

const targetNameOf = (model: Model, { host, name }: Publication): string =>
  name ?? hostById(model, host).name;

export const RULES = {
  allow: (model) =>
    listRuleEditors(model).flatMap((admin) => {
      const names = model.workloads.flatMap((workload) => workload.names);
      const hosts = members(model).filter(({ formerNames }) => formerNames.length === 0);
      const subnets = model.routes.map(({ lan }) => subnetOf(lan));
      const targets = [...names, ...names, ...subnets, ...hosts.map(({ name }) => name), 'db'];
      const sources = [...new Set(['any', 'nobody', ...targets])];
      const publishedUdp = admin.ruleSet.publications
        .filter(({ protocol }) => protocol === 'udp')
        .map((publication) => targetNameOf(model, publication));
      const protocolsOf = (from: string, to: string): (Protocol | null)[] => {
        if (from === 'nobody') return [null];
        return publishedUdp.includes(to) ? ['tcp', 'udp', null] : ['tcp', null];
      };
      return sources.flatMap((from) =>
        targets.flatMap((to) =>
          protocolsOf(from, to).map((protocol) => {
            const rule = { from, to, protocol };
            const args = formatRule({ ...rule, from: qualify(from), to: qualify(to) });
            const step = decide(model, admin, formatRule(rule), `weave allow --yes ${args}`, () =>
              addRule(model, admin, rule),
            );
            return {
              ...step,
              apply: () => recordEarlierWithdrawals(model, admin, () => step.apply?.()),
            };
          }),
        ),
      );
    }),
  'remove-rule': (model) =>
    listRuleEditors(model).flatMap((admin) =>
      admin.ruleSet.rules.map((rule) => {
        const others = admin.ruleSet.rules.filter((other) => other !== rule);
        const text = formatRule(rule);
        const rules = rule.from === 'nobody' ? others : keepClosed([rule], others);
        return decide(model, admin, text, `weave allow --yes --remove ${text}`, () => ({ rules }));
      }),
    ),
  'rule-file': (model) =>
    listRuleEditors(model).flatMap((admin) => {
      const kept = admin.ruleSet.rules.slice(-1);
      const command = `echo ${kept.map(formatRule)} | weave allow --yes --file -`;
      const rules = keepClosed(admin.ruleSet.rules, kept);
      return kept.length === 0
        ? []
        : [decide(model, admin, 'keep the newest', command, () => ({ rules }))];
    }),
} satisfies Record<string, Operation>;

// Grants

export const GRANTS: Record<string, Operation> = {
  grant: (model) =>
    listRuleEditors(model).flatMap((admin) =>
      members(model)
        .filter(needsGrants)
        .flatMap((host) =>
          listRunningNames(model, host)
            .filter((name) => !isGranted(host, name, admin))
            .map((name) =>
              decide(
                model,
                admin,
                `${name} to ${host.id}`,
                `weave grant ${host.name} ${name}`,
                () => ({
                  grants: [...admin.ruleSet.grants, { host: host.id, name }],
                }),
              ),
            ),
        ),
    ),
  'withdraw-grant': (model) =>
    listRuleEditors(model).flatMap((admin) =>
      admin.ruleSet.grants
        .filter((grant) => needsGrants(hostById(model, grant.host)))
        .map((grant) => {
          const host = hostById(model, grant.host);
          const command = `weave grant --remove ${host.name} ${grant.name}`;
          const step = decide(model, admin, `${grant.name} from ${host.id}`, command, () => ({
            grants: admin.ruleSet.grants.filter((other) => other !== grant),
            withdrawnGrants: [...(admin.ruleSet.withdrawnGrants ?? []), grant],
          }));
          return {
            ...step,
            apply: () => recordWithdrawal(model, host, admin, () => step.apply?.()),
          };
        }),
    ),
  /** Gives or withdraws the grant `*`, which also opens the admins to a worker. */
  'change-trust': (model) =>
    withAdmin(model, members(model), (host, admin) => {
      if (isAdmin(host) || host.kind === 'short-lived') return [];
      const { id, name } = host;
      const hasFullGrant = isTrusted(host);
      return [
        {
          title: `${hasFullGrant ? 'distrust' : 'trust'} ${id} by ${admin.id}`,
          commands: [on(admin, `weave grant ${hasFullGrant ? '--remove ' : ''}${name} '*'`)],
          apply: () =>
            recordWithdrawal(model, host, admin, () =>
              Object.assign(host, { isDemoted: false, hasFullGrant: !hasFullGrant }),
            ),
        },
      ];
    }),
};

// Publications

/** The first public port. lab.sh keeps the UDP ports from here on open when it blocks UDP. */
const FIRST_PUBLIC_PORT = 8000;
/** The exit code of `weave publish` for a publication that is stored, but does not work. */
const NOT_WORKING = 6;
/** The exit code of a removal that is stored, but that the server has not confirmed. */
const FAILED = 1;

export const formatPublicPort = ({ port, protocol }: Publication): string =>
  `${port}${protocol === 'udp' ? '/udp' : ''}`;

export const unpublishCommand = (model: Model, publication: Publication): string =>
  `weave publish --remove ${hostById(model, publication.server).name}:${formatPublicPort(publication)}`;

/** Returns the hosts, and the namespaces whose first name no other workload has. */
function listPublishable(model: Model): OverlayEndpoint[] {
  const endpoints = listOverlayEndpoints(model);
  const isUnique = ({ id, names: [name = ''] }: OverlayEndpoint): boolean =>
    endpoints.every((other) => other.id === id || !other.names.includes(name));
  return endpoints.filter((each) => each.kind !== 'vm' && isUnique(each));
}

function publish(
  model: Model,
  admin: Host,
  server: Host,
  target: OverlayEndpoint,
  protocol: Protocol,
): Step[] {
  const [to = ''] = target.names;
  const publication = {
    server: server.id,
    port: FIRST_PUBLIC_PORT + model.serial,
    protocol,
    host: target.host.id,
    name: target.kind === 'host' ? null : to,
  };
  const change = { publications: [...admin.ruleSet.publications, publication] };
  const hosts = model.hosts.map((host) => ({ ...host, ruleSet: { ...admin.ruleSet, ...change } }));
  const { result } = expectPublication({ ...model, hosts }, publication);
  // The command tests the port over the target's own line (spec/behaviour/publish.md#the-test).
  if (result === 'unspecified' || isCut(model, server, target.host)) return [];
  const works = result === 'open';
  const ends = `${server.name}:${formatPublicPort(publication)} ${to}:${SERVICE_PORTS[protocol].split('/')[0]}`;
  const command = `weave publish ${ends}${works ? '' : `; test \\$? = ${NOT_WORKING}`}`;
  const step = decide(model, admin, `${protocol} of ${target.id} on ${server.id}`, command, () => {
    model.serial += 1;
    model.seenPublications.push(publication);
    return change;
  });
  return [step];
}

export const PUBLICATIONS: Record<string, Operation> = {
  publish(model) {
    // An expiry would end a publication at a time that the model cannot predict.
    const hosts = members(model).filter(({ kind }) => kind !== 'short-lived');
    const servers = hosts.filter((host) => host.siteKind === 'public' && !hasVpn(host));
    return withAdmin(model, servers, (server, admin) =>
      listPublishable(model)
        .filter(({ host }) => host !== server && hosts.includes(host))
        .filter(
          ({ kind, host, names: [name = ''] }) =>
            kind === 'host' || !isNameRefused(model, host, name, admin),
        )
        .flatMap((target) =>
          (['tcp', 'udp'] as const)
            // A target's port has one server.
            .filter((protocol) =>
              admin.ruleSet.publications.every(
                (other) =>
                  other.protocol !== protocol ||
                  !listPublishedTargets(model, other).some(({ id }) => id === target.id),
              ),
            )
            .flatMap((protocol) => publish(model, admin, server, target, protocol)),
        ),
    );
  },
  unpublish: (model) =>
    listRuleEditors(model).flatMap((admin) =>
      admin.ruleSet.publications.map((publication) => {
        const title = `${publication.protocol} of ${publication.name ?? publication.host} on ${publication.server}`;
        const isConfirmed = reachableFrom(model, admin).some(({ id }) => id === publication.server);
        const check = isConfirmed ? '' : `; test \\$? = ${FAILED}`;
        return decide(model, admin, title, unpublishCommand(model, publication) + check, () =>
          withoutPublications(admin.ruleSet, [publication]),
        );
      }),
    ),
};
