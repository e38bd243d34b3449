"""What works in a mesh and what does not, from the paths that its hosts report. Pure.

`pairs` merges the reports, and `diagnosis` turns them into findings. `shoal node ls`,
`shoal doctor` and the dashboard all show these.
"""
