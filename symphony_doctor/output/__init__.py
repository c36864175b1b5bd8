"""What the doctor prints: reports in each format, and the progress and prompts on a terminal."""
