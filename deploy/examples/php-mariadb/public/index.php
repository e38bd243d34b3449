<?php
$db = new PDO('mysql:host=db;dbname=guestbook', 'guestbook', getenv('DB_PASSWORD'));

if ($_SERVER['REQUEST_METHOD'] === 'POST') {
    $file = bin2hex(random_bytes(16));
    if (!move_uploaded_file($_FILES['file']['tmp_name'] ?? '', "/var/www/uploads/$file")) {
        http_response_code(400);
        exit("The file was not saved.\n");
    }
    $db->prepare('INSERT INTO entries (name, file) VALUES (?, ?)')->execute([$_POST['name'] ?? '', $file]);
}
?>
<!doctype html>
<link rel="stylesheet" href="/style.css">
<h1>Guestbook</h1>
<?php foreach ($db->query('SELECT name, file FROM entries ORDER BY id') as $entry): ?>
<p><a href="/uploads/<?= $entry['file'] ?>"><?= htmlspecialchars($entry['name']) ?></a></p>
<?php endforeach ?>
<form method="post" enctype="multipart/form-data">
  <input name="name" required> <input name="file" type="file" required> <button>Sign</button>
</form>
