/**
 * nftables tables as data, and the transaction from one content to another. What stays isn't
 * touched: while a chain is replaced by a new one at the same hook, a packet can miss both.
 */
import type { TableName } from '../linux/host-modules.js';

export interface Table extends TableName {
  /** A type with a colon is that of a map. A name always has the same type. */
  readonly sets: Readonly<Record<string, { type: string; elements: readonly string[] }>>;
  /** A name always has the same hook. */
  readonly chains: Readonly<Record<string, { hook?: string; rules: readonly string[] }>>;
}

/** Whether they are there or not. */
export const deleteTables = (tables: readonly TableName[]): string =>
  tables
    .map(({ family, name }) => `add table ${family} ${name}\ndelete table ${family} ${name}\n`)
    .join('');

/** @param before null: the tables are made anew, whatever is there. @returns empty: no change. */
export function tableChange(before: readonly Table[] | null, after: readonly Table[]): string {
  const lines = after.flatMap((table, at) => changeOf(before?.[at] ?? null, table));
  return (before === null ? deleteTables(after) : '') + lines.map((line) => `${line}\n`).join('');
}

/** Objects are added before what refers to them, and removed after it. */
function changeOf(before: Table | null, after: Table): string[] {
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
  const goneChains = Object.keys(chains).filter((name) => !(name in after.chains));
  const goneSets = Object.keys(sets).filter((name) => !(name in after.sets));
  return [
    ...lines,
    ...changed.flatMap(([name, { rules }]) =>
      rules.map((rule) => `add rule ${table} ${name} ${rule}`),
    ),
    ...goneChains.map((name) => `flush chain ${table} ${name}`),
    ...goneChains.map((name) => `delete chain ${table} ${name}`),
    ...goneSets.map((name) => `delete set ${table} ${name}`),
  ];
}
