/** Reads the tables of the project's documents, so that tests can hold the code to them. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from './vectors.ts';

/** Returns the cells of all table rows in one section of a document. */
export function readTableRows(path: string, heading: string): string[][] {
  const sections = readFileSync(join(projectRoot, path), 'utf8').split(/^## /m);
  const lines = sections.find((text) => text.startsWith(heading))?.split('\n') ?? [];
  const rows = lines.filter((line) => line.startsWith('| '));
  return rows.map((line) => line.slice(2, -2).split(' | '));
}
