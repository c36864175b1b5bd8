"""What a person at a terminal sees and answers: documents, progress, prompts and interrupts."""
