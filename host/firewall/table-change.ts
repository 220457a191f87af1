/**
 * Describes nftables tables as data, and computes the transaction that turns one version of the
 * tables into another. Unchanged chains and sets are not recreated, because a packet that arrives
 * while a base chain is being replaced can bypass both the old and the new chain.
 */
import type { NftTableName } from '../linux/host-deps.js';

export interface NftTableSpec extends NftTableName {
  /**
   * The table's sets and maps, keyed by name. An entry is a map if its `type` contains a colon.
   * Updates cannot change the type of an existing set.
   */
  readonly sets: Readonly<Record<string, { type: string; elements: readonly string[] }>>;
  /** The table's chains, keyed by name. Updates cannot change the hook of an existing chain. */
  readonly chains: Readonly<Record<string, { hook?: string; rules: readonly string[] }>>;
}

/** Returns a script that deletes the tables. It succeeds even if they do not exist. */
export const renderDeleteTablesScript = (tables: readonly NftTableName[]): string =>
  tables
    .map(({ family, name }) => `add table ${family} ${name}\ndelete table ${family} ${name}\n`)
    .join('');

/**
 * Returns the script that turns `before` into `after`, or an empty string if they are equal. If
 * `before` is null, the tables are recreated.
 */
export function renderTableDiffScript(
  before: readonly NftTableSpec[] | null,
  after: readonly NftTableSpec[],
): string {
  const lines = after.flatMap((table, at) => diffTable(before?.[at] ?? null, table));
  return (
    (before === null ? renderDeleteTablesScript(after) : '') +
    lines.map((line) => `${line}\n`).join('')
  );
}

/**
 * Returns the `nft` commands that update one table. New sets and chains are created before any rule
 * refers to them, and unused ones are deleted last.
 */
function diffTable(before: NftTableSpec | null, after: NftTableSpec): string[] {
  const table = `${after.family} ${after.name}`;
  const { sets = {}, chains = {} } = before ?? {};
  const lines = before === null ? [`add table ${table}`] : [];
  const changed = Object.entries(after.chains).filter(
    ([name, { rules }]) => chains[name]?.rules.join('\n') !== rules.join('\n'),
  );
  for (const [name, { hook }] of changed) {
    const add = `add chain ${table} ${name}${hook === undefined ? '' : ` { ${hook} }`}`;
    lines.push(name in chains ? `flush chain ${table} ${name}` : add);
  }
  for (const [name, { type, elements }] of Object.entries(after.sets)) {
    const kind = type.includes(':') ? 'map' : 'set';
    if (!(name in sets)) lines.push(`add ${kind} ${table} ${name} { type ${type}; }`);
    const [had, has] = [new Set(sets[name]?.elements), new Set(elements)];
    for (const [verb, these, others] of [
      ['delete', had, has],
      ['add', has, had],
    ] as const) {
      const list = [...these].filter((element) => !others.has(element)).join(', ');
      if (list !== '') lines.push(`${verb} element ${table} ${name} { ${list} }`);
    }
  }
  const removedChains = Object.keys(chains).filter((name) => !(name in after.chains));
  const removedSets = Object.keys(sets).filter((name) => !(name in after.sets));
  return [
    ...lines,
    ...changed.flatMap(([name, { rules }]) =>
      rules.map((rule) => `add rule ${table} ${name} ${rule}`),
    ),
    ...removedChains.map((name) => `flush chain ${table} ${name}`),
    ...removedChains.map((name) => `delete chain ${table} ${name}`),
    ...removedSets.map((name) => `delete set ${table} ${name}`),
  ];
}
