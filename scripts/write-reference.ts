/** `npm run docs`: writes the pages in docs/reference/. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { REFERENCE_PAGES } from './reference/pages.ts';

const root = process.cwd();
for (const [path, render] of Object.entries(REFERENCE_PAGES)) {
  writeFileSync(join(root, path), await render(root));
}
