/** Reads the dashboard's static files from the build output. */
import { readFile } from 'node:fs/promises';
import { resolvePackageFile } from '../../lib/core/io/package-file.js';

export type DashboardFileName = 'index.html' | 'app.js' | 'style.css';

export function readDashboardFile(name: DashboardFileName): Promise<string> {
  return readFile(
    resolvePackageFile(import.meta.url, `dist/features/dashboard/browser/${name}`),
    'utf8',
  );
}
