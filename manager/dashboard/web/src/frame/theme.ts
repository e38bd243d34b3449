// The page uses the system's light or dark theme unless the user switches it.
const KEY = "shoal.theme";
const root = document.documentElement;
root.dataset.theme = localStorage.getItem(KEY) ?? "";

export function switchTheme(): void {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const other = (root.dataset.theme || system) === "dark" ? "light" : "dark";
  root.dataset.theme = other === system ? "" : other;
  localStorage.setItem(KEY, root.dataset.theme);
}
