const CIRCLE = "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18z";
const PATHS = {
  shoal: "M1 3l3 2q5-5 10 0-5 5-10 0L1 7zM10 10l3 2q5-5 10 0-5 5-10 0l-3 2zM2 17l3 2q5-5 10 0-5 5-10 0l-3 2z",
  pulse: "M3 12h4l3-7 4 14 3-7h4",
  service: "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9",
  stack: "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5",
  host: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.01M8 17h.01",
  image: `${CIRCLE}M12 10a2 2 0 1 0 0 4 2 2 0 0 0 0-4z`,
  volume: "M5 6c0-4 14-4 14 0S5 10 5 6v12c0 4 14 4 14 0V6M5 12c0 4 14 4 14 0",
  network: "M9 3h6v5H9zM3 16h6v5H3zM15 16h6v5h-6zM12 8v4M6 16v-4h12v4",
  secret: "M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3",
  file: "M6 3h8l5 5v13H6zM14 3v5h5M9 13h7M9 17h5",
  folder: "M3 5h6l2 3h10v11H3z",
  chart: "M4 4v16h16M8 15l4-5 3 3 5-7",
  gauge: "M5 19a9 9 0 1 1 14 0zM12 14l4-5",
  logs: "M4 5h16M4 10h10M4 15h14M4 20h7",
  clock: `${CIRCLE}M12 7v5l3 2`,
  bell: "M4 17h16l-2-3v-4a6 6 0 0 0-12 0v4zM10 21h4",
  user: "M12 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8zM4 21c1-7 15-7 16 0",
  search: "M11 4a7 7 0 1 0 0 14 7 7 0 0 0 0-14zM16 16l5 5",
  good: `${CIRCLE}M8 12l3 3 5-6`,
  warn: "M12 3l10 17H2zM12 10v4M12 17h.01",
  bad: `${CIRCLE}M12 7v6M12 16.5h.01`,
  globe: `${CIRCLE}M3 12h18M12 3c-5 5-5 13 0 18M12 3c5 5 5 13 0 18`,
  backup: "M3 4h18v5H3zM5 9v11h14V9M10 13h4",
  container: "M3 7h18v11H3zM8 10v5M12 10v5M16 10v5",
  todo: CIRCLE,
  list: "M3 6l2 2 3-4M3 14l2 2 3-4M12 6h9M12 14h9M12 20h9",
  outside: "M10 5H5v14h14v-5M14 4h6v6M20 4l-9 9",
  theme: `${CIRCLE}M12 3v18M12 9l5-4M12 14l8-6M12 19l9-7`,
  keys: "M2 6h20v12H2zM7 14h10M6 10h.01M10 10h.01M14 10h.01M18 10h.01",
  leave: "M10 4H4v16h6M10 12h11M17 8l4 4-4 4",
  menu: "M4 6h16M4 12h16M4 18h16",
  close: "M6 6l12 12M18 6L6 18",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
