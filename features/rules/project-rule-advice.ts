/**
 * Recognises a rule that names a Compose service without its project, such as `db` for `db.shop`.
 * Such a rule matches nothing, so it leaves the service open or its client locked out.
 */

import { type DnsNameEntry, isLiveNameEntry } from '../../dns/name-entry.js';
import { isContainerId } from '../../lib/core/container-types.js';
import { type AllowRule, formatCanonicalRule, stripDnsDomain } from './rule.js';
import { formatRuleFileLine } from './rule-file.js';

const MAX_SUGGESTED_RULES = 3;

/** The projects in which each name exists. `db.shop` is listed as `db` → `shop`. */
export type ProjectsByName = ReadonlyMap<string, ReadonlySet<string>>;

export function indexProjects(entries: Iterable<DnsNameEntry>, domain: string): ProjectsByName {
  const index = new Map<string, Set<string>>();
  for (const entry of entries) {
    if (!isLiveNameEntry(entry) || !isContainerId(entry.containerId)) continue;
    if (!entry.hostname.toLowerCase().endsWith(`.${domain}`)) continue;
    const [, name, project] = /^(.+)\.([^.]+)$/.exec(stripDnsDomain(entry.hostname, domain)) ?? [];
    if (name !== undefined && project !== undefined)
      index.set(name, (index.get(name) ?? new Set()).add(project));
  }
  return index;
}

/**
 * Returns advice with the rules that the user may have meant, or null if there is none to add.
 * @param missing The rule's source, its target or both, if they match nothing.
 * @param existing The rules that are already in force.
 */
export function adviseProjectRules(
  rule: AllowRule,
  missing: readonly string[],
  projectsByName: ProjectsByName,
  existing: readonly AllowRule[],
  domain: string,
): string | null {
  const projectsOf = (name: string): string[] =>
    missing.includes(name) ? [...(projectsByName.get(name) ?? [])].sort() : [];
  const candidates = [projectsOf(rule.to), projectsOf(rule.from)].find(({ length }) => length > 0);
  if (candidates === undefined) return null;
  // If a project has both ends of the rule, then that project is meant.
  const hasBothEnds = (project: string): boolean =>
    [rule.from, rule.to].every(
      (name) => name.endsWith(`.${project}`) || projectsOf(name).includes(project),
    );
  const qualify = (name: string, preferred: string): string => {
    const projects = projectsOf(name);
    if (projects.includes(preferred)) return `${name}.${preferred}`;
    return projects.length === 1 ? `${name}.${projects[0]}` : name;
  };
  const present = new Set(existing.map(formatCanonicalRule));
  const commands = (candidates.some(hasBothEnds) ? candidates.filter(hasBothEnds) : candidates)
    .map((project) => ({
      ...rule,
      from: qualify(rule.from, project),
      to: qualify(rule.to, project),
    }))
    .filter((meant) => !present.has(formatCanonicalRule(meant)))
    .slice(0, MAX_SUGGESTED_RULES)
    .map((meant) => `'weave allow ${formatRuleFileLine(meant, domain)}'`);
  if (commands.length === 0) return null;
  return `a Compose service is named with its project, so use ${commands.join(' or ')} instead, and then delete this rule`;
}
